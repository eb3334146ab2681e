/* Makes each flush slower. The file DELAY_FILE has the microseconds, which may change at any time. */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile const uint32_t *delay_us;

__attribute__((constructor)) static void map_delay(void) {
    int file = open(DELAY_FILE, O_RDONLY);
    void *mapped = mmap(NULL, sizeof *delay_us, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) {
        abort();
    }
    close(file);
    delay_us = mapped;
}

static int flush(long call, int file) {
    uint32_t delay = *delay_us;
    if (delay > 0) {
        usleep(delay);
    }
    return (int) syscall(call, file);
}

int fsync(int file) {
    return flush(SYS_fsync, file);
}

int fdatasync(int file) {
    return flush(SYS_fdatasync, file);
}
