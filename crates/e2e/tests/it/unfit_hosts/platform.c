/* Makes a host look like one of another platform, for the programs that preload this library. */
#define _GNU_SOURCE
#include <link.h>
#include <locale.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#ifdef ARCHITECTURE
/* Lets the architecture in PostgreSQL's version() begin with "new". */
static int rename_architecture(struct dl_phdr_info *program, size_t size, void *unused) {
  for (int nth = 0; nth < program->dlpi_phnum; nth++) {
    const ElfW(Phdr) *segment = &program->dlpi_phdr[nth];
    char *start = (char *) (program->dlpi_addr + segment->p_vaddr);
    char *end = segment->p_type == PT_LOAD ? start + segment->p_filesz : start;
    /* Some builds have that text twice. */
    for (char *found = start; (found = memmem(found, end - found, ", compiled by ", 14)); found++) {
      char *at = found;
      while (at > start && memcmp(at, " on ", 4)) at--;
      uintptr_t page = (uintptr_t) at & -(uintptr_t) getpagesize();
      mprotect((void *) page, (uintptr_t) at + 7 - page, PROT_READ | PROT_WRITE | PROT_EXEC);
      memcpy(at + 4, "new", 3);
    }
  }
  return 1;
}

__attribute__((constructor)) static void begin(void) { dl_iterate_phdr(rename_architecture, 0); }
#endif

#ifdef ORDER
/* As in Debian 11's C.UTF-8, the characters beyond U+FFFF come first. */
static int rank(unsigned char byte) { return byte >= 0xF0 ? byte - 0xEF : byte ? byte + 16 : 0; }

int strcoll(const char *left, const char *right) {
  while (*left && *left == *right) left++, right++;
  return rank(*left) - rank(*right);
}

int strcoll_l(const char *left, const char *right, locale_t locale) { return strcoll(left, right); }
#endif
