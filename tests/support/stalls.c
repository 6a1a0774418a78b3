/* A preloaded library that stalls threads at random, as an overloaded machine does. `scripts/with-stalls` builds it.
 *
 * Rust's locks, channels and runtimes wait and wake with `syscall(SYS_futex, ..)`. A stall after that call lets the other
 * threads overtake the caller. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>

/* One call in CALLS_PER_STALL stalls, for 1 ms times a power of two below 2^STALL_LENGTHS. */
enum { CALLS_PER_STALL = 25, STALL_LENGTHS = 8 };

static void maybe_stall(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    uint64_t random = (uint64_t)now.tv_nsec * 0x9e3779b97f4a7c15u >> 24;
    if (random % CALLS_PER_STALL == 0) {
        struct timespec stall = {.tv_nsec = 1000000L << random / CALLS_PER_STALL % STALL_LENGTHS};
        nanosleep(&stall, NULL);
    }
}

long syscall(long number, long a, long b, long c, long d, long e, long f) {
    static long (*_Atomic next)(long, ...);
    if (!next) {
        next = dlsym(RTLD_NEXT, "syscall");
    }
    long result = next(number, a, b, c, d, e, f);
    int error = errno;
    if (number == SYS_futex) {
        maybe_stall();
    }
    errno = error;
    return result;
}
