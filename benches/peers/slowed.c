/* A library for LD_PRELOAD that slows a server's clocks by FACTOR, and makes each log write take
 * WRITE_NS of the slow time. Work and wake-ups then take almost no time, and threads hardly queue
 * for processors. The latency that remains is the server's own waiting. It needs io_uring. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <linux/io_uring.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

#define NS_PER_S 1000000000L
/* Larger writes fill new segments with zeros, and are not delayed. */
#define DELAYED_BYTES_MAX (128 << 10)

/* The file START: the boot time from which the clocks are slow, or 0. */
static volatile long *start_ns;
static long (*real_syscall)(long, ...);

/* A second mapping of the submission queue of this thread's ring. */
static __thread struct {
    struct io_uring_sqe *entries;
    unsigned *head, *tail, size;
} queue;

static long read_ns(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * NS_PER_S + time.tv_nsec;
}

static int is_slow(void) {
    return *start_ns && read_ns(CLOCK_BOOTTIME) > *start_ns;
}

static int read_slow_clock(clockid_t clock, struct timespec *time) {
    long ns = read_ns(clock);
    if (clock == CLOCK_THREAD_CPUTIME_ID || clock == CLOCK_PROCESS_CPUTIME_ID) {
        ns /= FACTOR;
    } else if (*start_ns) {
        long elapsed_ns = (clock == CLOCK_BOOTTIME ? ns : read_ns(CLOCK_BOOTTIME)) - *start_ns;
        ns -= elapsed_ns > 0 ? elapsed_ns - elapsed_ns / FACTOR : 0;
    }
    *time = (struct timespec){ns / NS_PER_S, ns % NS_PER_S};
    return 0;
}

/* Cores read clocks through a function pointer of rustix, at CLOCK_OFFSET of the program. */
__attribute__((constructor)) static void replace_clocks(void) {
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    start_ns = mmap(NULL, sizeof *start_ns, PROT_READ, MAP_SHARED, open(START, O_RDONLY), 0);
    long offset = strtol(getenv("CLOCK_OFFSET"), NULL, 16);
    *(void **)(_r_debug.r_map->l_addr + offset) = read_slow_clock;
    unsetenv("LD_PRELOAD");
}

static void map_queue(int ring, const struct io_uring_params *params) {
    int access = PROT_READ | PROT_WRITE;
    size_t bytes = params->sq_off.array + params->sq_entries * sizeof(unsigned);
    char *header = mmap(NULL, bytes, access, MAP_SHARED, ring, IORING_OFF_SQ_RING);
    queue.head = (unsigned *)(header + params->sq_off.head);
    queue.tail = (unsigned *)(header + params->sq_off.tail);
    queue.size = params->sq_entries;
    bytes = queue.size * sizeof *queue.entries;
    queue.entries = mmap(NULL, bytes, access, MAP_SHARED, ring, IORING_OFF_SQES);
}

/* Inserts a linked timeout without a completion before each write. Returns their number. */
static unsigned delay_writes(void) {
    static const struct __kernel_timespec delay = {
        WRITE_NS * FACTOR / NS_PER_S, WRITE_NS * FACTOR % NS_PER_S};
    unsigned added = 0;
    for (unsigned at = *queue.head; at != *queue.tail; at++) {
        struct io_uring_sqe *entry = &queue.entries[at % queue.size];
        int is_write = entry->opcode == IORING_OP_WRITE || entry->opcode == IORING_OP_WRITE_FIXED;
        int is_full = *queue.tail - *queue.head == queue.size;
        if (!is_write || entry->len > DELAYED_BYTES_MAX || is_full) {
            continue;
        }
        for (unsigned to = (*queue.tail)++; to != at; to--) {
            queue.entries[to % queue.size] = queue.entries[(to - 1) % queue.size];
        }
        *entry = (struct io_uring_sqe){
            .opcode = IORING_OP_TIMEOUT,
            .flags = IOSQE_IO_LINK | IOSQE_CQE_SKIP_SUCCESS,
            .addr = (unsigned long)&delay,
            .len = 1,
            .timeout_flags = IORING_TIMEOUT_ETIME_SUCCESS,
        };
        at++, added++;
    }
    return added;
}

long syscall(long number, long first, long second, long awaited, long flags, long more, long size) {
    struct io_uring_getevents_arg argument;
    struct __kernel_timespec timeout;
    if (number == SYS_io_uring_enter && queue.entries && is_slow()) {
        second += delay_writes();
        if ((flags & IORING_ENTER_EXT_ARG) && (argument = *(typeof(argument) *)more).ts) {
            timeout = *(typeof(timeout) *)argument.ts;
            long ns = timeout.tv_nsec * FACTOR;
            timeout = (typeof(timeout)){timeout.tv_sec * FACTOR + ns / NS_PER_S, ns % NS_PER_S};
            argument.ts = (unsigned long)&timeout;
            more = (long)&argument;
        }
    }
    long result = real_syscall(number, first, second, awaited, flags, more, size);
    if (number == SYS_io_uring_setup && result >= 0) {
        map_queue(result, (struct io_uring_params *)second);
    }
    return result;
}

/* Without scheduler statistics a core never polls. A poll would take a processor from the other
 * cores for FACTOR times as long, and save only a wake-up. */
int open64(const char *path, int flags, ...) {
    if (strcmp(path, "/proc/thread-self/schedstat") == 0) {
        errno = ENOENT;
        return -1;
    }
    va_list rest;
    va_start(rest, flags);
    int mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    va_end(rest);
    return openat64(AT_FDCWD, path, flags, mode);
}
