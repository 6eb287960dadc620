/* A library for LD_PRELOAD that lets a server of any commit run repeatably under callgrind. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <linux/io_uring.h>
#include <poll.h>
#include <stdarg.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

#ifdef STEPPED
/* For several cores or nodes: the file `clock`, through which the script steps the time. */
static volatile struct {
    long elapsed_ns, has_timeouts;
} *stepped;
static long (*real_syscall)(long, ...);

static int read_stopped_clock(clockid_t clock, struct timespec *time) {
    long ns = stepped->elapsed_ns;
    time->tv_sec = (clock == CLOCK_REALTIME ? 1800000000 : 1000) + ns / 1000000000;
    time->tv_nsec = ns % 1000000000;
    return 0;
}

__attribute__((constructor)) static void map_clock(void) {
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    stepped = mmap(NULL, sizeof *stepped, PROT_READ, MAP_SHARED, open("clock", O_RDONLY), 0);
}

/* A core sleeps in poll, since valgrind would stop all threads during io_uring_enter. While the
 * script counts, no timeout ends that sleep. On some kernels, deferred completions do not wake a
 * poll of the ring itself, so it also watches an eventfd. */
long syscall(long number, long fd, long submitted, long awaited, long flags, long more, long size) {
    static __thread __attribute__((tls_model("initial-exec"))) int ring, events;
    int sleeps = number == SYS_io_uring_enter && (int)awaited > 0;
    long result = real_syscall(number, fd, submitted, sleeps ? 0 : awaited, flags, more, size);
    if (number == SYS_io_uring_setup) {
        ring = result;
        events = eventfd(0, EFD_NONBLOCK);
        real_syscall(SYS_io_uring_register, ring, IORING_REGISTER_EVENTFD, &events, 1);
    } else if (sleeps && result >= 0) {
        struct pollfd watched[] = {{.fd = ring, .events = POLLIN}, {.fd = events, .events = POLLIN}};
        eventfd_read(events, &(eventfd_t){0});
        poll(watched, 2, stepped->has_timeouts ? 20 : -1);
        real_syscall(number, fd, 0, 0, flags, more, size);
    }
    return result;
}
#else
static int read_stopped_clock(clockid_t clock, struct timespec *time) {
    *time = (struct timespec){.tv_sec = clock == CLOCK_REALTIME ? 1800000000 : 1000};
    return 0;
}
#endif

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
