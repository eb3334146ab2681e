/* Makes flushes slow, or fail. CONTROL_FILE has a `struct control`, which may change at any time. */
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const struct control {
    volatile uint32_t delay_us;
    /* If not zero, a flush of a file whose path contains `failing` ends with EIO after so long. */
    volatile uint32_t failure_us;
    /* A further delay for the WAL, its directory and the control file. */
    volatile uint32_t wal_delay_us;
    char failing[];
} *control;

__attribute__((constructor)) static void map_control(void) {
    int file = open(CONTROL_FILE, O_RDONLY);
    void *mapped = mmap(NULL, CONTROL_BYTES, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) {
        abort();
    }
    close(file);
    control = mapped;
}

static int path_contains(int file, const char *part) {
    char link[32];
    char path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part) != NULL;
}

/* A signal does not shorten a flush. */
static void wait_for(uint32_t us) {
    struct timespec left = {us / 1000000, us % 1000000 * 1000};
    while (nanosleep(&left, &left) != 0) {
    }
}

static int flush(long call, int file) {
    uint32_t failure = control->failure_us;
    if (failure > 0 && path_contains(file, control->failing)) {
        wait_for(failure);
        errno = EIO;
        return -1;
    }
    uint32_t delay = control->delay_us;
    uint32_t wal_delay = control->wal_delay_us;
    if (wal_delay > 0 && (path_contains(file, "/pg_wal") || path_contains(file, "/pg_control"))) {
        delay += wal_delay;
    }
    if (delay > 0) {
        wait_for(delay);
    }
    return (int) syscall(call, file);
}

int fsync(int file) {
    return flush(SYS_fsync, file);
}

int fdatasync(int file) {
    return flush(SYS_fdatasync, file);
}
