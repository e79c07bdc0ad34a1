/*
 * Shifts the wall clock of a process by the seconds in the file that CLOCK_SKEW names: one native 64-bit integer, which may change
 * at any time. Monotonic clocks are unaffected, as when a real clock is stepped. Loaded by LD_PRELOAD.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int (*real)(clockid_t, struct timespec *);
static const volatile int64_t *skew;

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("CLOCK_SKEW");
    FILE *file = path ? fopen(path, "r") : NULL;
    void *mapped = file ? mmap(NULL, sizeof *skew, PROT_READ, MAP_SHARED, fileno(file), 0) : MAP_FAILED;
    if (mapped == MAP_FAILED)
        abort();
    fclose(file);
    skew = mapped;
    real = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    /* Constructors of other libraries may run first. */
    if (!real)
        return syscall(SYS_clock_gettime, clock, time);
    int result = real(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        time->tv_sec += *skew;
    return result;
}

int gettimeofday(struct timeval *time, void *zone) {
    struct timespec now;
    int result = clock_gettime(CLOCK_REALTIME, &now);
    time->tv_sec = now.tv_sec;
    time->tv_usec = now.tv_nsec / 1000;
    return result;
}

/* The kernel compares a deadline with the real clock, so the offset is taken out again. Otherwise RocksDB's timers would spin. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    static int (*wait)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);
    /* Before glibc 2.36, dlsym finds an obsolete version on x86-64. */
    if (!wait && !(wait = dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2")))
        wait = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
    struct timespec unshifted = *deadline;
    /* A deadline on the monotonic clock counts from the boot, and is far smaller. */
    if (skew && unshifted.tv_sec > 1000000000)
        unshifted.tv_sec -= *skew;
    return wait(condition, mutex, &unshifted);
}
