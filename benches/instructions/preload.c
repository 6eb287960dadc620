/* A library for LD_PRELOAD that lets a server of any commit run repeatably under callgrind. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <stdarg.h>
#include <string.h>
#include <time.h>

static int read_stopped_clock(clockid_t clock, struct timespec *time) {
    *time = (struct timespec){.tv_sec = clock == CLOCK_REALTIME ? 1800000000 : 1000};
    return 0;
}

/* The server reads clocks through a function pointer of rustix, at CLOCK_OFFSET of the program.
 * With clocks that stand still no timer fires and no turn is long. And rustix does not look for
 * the vDSO, which valgrind has unmapped. The launchers of valgrind load this library too. */
__attribute__((constructor)) static void stop_clocks(void) {
    if (strcmp(program_invocation_name, "./quoring") == 0) {
        *(void **)(_r_debug.r_map->l_addr + CLOCK_OFFSET) = read_stopped_clock;
    }
}

/* /dev/urandom becomes the file `seeds` of the working directory. The server then has the same
 * hash function in each run, and its tables have the same collisions.
 * Without scheduler statistics a core never polls, which would count the device's time. */
int open64(const char *path, int flags, ...) {
    if (strcmp(path, "/proc/thread-self/schedstat") == 0) {
        errno = ENOENT;
        return -1;
    }
    int mode = 0;
    if ((flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE) {
        va_list rest;
        va_start(rest, flags);
        mode = va_arg(rest, int);
        va_end(rest);
    }
    return openat64(AT_FDCWD, strcmp(path, "/dev/urandom") ? path : "seeds", flags, mode);
}
