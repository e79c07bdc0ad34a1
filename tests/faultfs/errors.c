/*
 * A disk that answers with errors, for tests: what a process does with files below a folder fails as an order says, for as
 * long as the order is there. Loaded by LD_PRELOAD.
 *
 * ERRORS_ROOT   folder whose files are meant; an absolute path
 * ERRORS_ORDER  a file with `<deeds> <errno> <part of the path>`, such as `read 5 .sst`. Deeds are letters:
 *               r reads, w writes and takes room, s syncs, m makes a file that is not there, o opens one that is.
 *               n reads with RWF_NOWAIT, which r includes.
 *               With errno -1 the call hangs until the order is gone, and then takes place; with RWF_NOWAIT it fails with EAGAIN
 *
 * Direct system calls, stdio and mappings are not seen.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* Whether the rule is older than this program. Its file handles are then newer than the fault, so none of them is stale. */
static int started_after_rule;

__attribute__((constructor)) static void note_start(void) {
    const char *file = getenv("ERRORS_ORDER");
    started_after_rule = file && access(file, F_OK) == 0;
}

/* The error that a deed on a path is to fail with; 0: none. Only system calls, as it is called from within others. */
static int ordered(char deed, const char *path) {
    const char *root = getenv("ERRORS_ROOT"), *file = getenv("ERRORS_ORDER");
    if (!root || !file || strncmp(path, root, strlen(root)) != 0)
        return 0;
    int fd = (int)syscall(SYS_openat, AT_FDCWD, file, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return 0;
    char order[512];
    long length = syscall(SYS_read, fd, order, sizeof order - 1);
    syscall(SYS_close, fd);
    char deeds[16] = "", part[256] = "";
    int error = 0;
    order[length < 0 ? 0 : length] = 0;
    if (sscanf(order, "%15s %d %255s", deeds, &error, part) < 2 || (error == ESTALE && started_after_rule))
        return 0;
    return strchr(deeds, deed) && strstr(path, part) ? error : 0;
}

static int fails(char deed, const char *path, int may_hang) {
    int before = errno, error = ordered(deed, path);
    if (error == -1 && !may_hang)
        error = EAGAIN;
    for (; error == -1; error = ordered(deed, path))
        usleep(50000);
    errno = error ? error : before;
    return error;
}

static int fails_at(char deed, int fd, int may_hang) {
    int before = errno;
    char link[64], path[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    errno = before;
    if (length <= 0 || path[0] != '/')
        return 0;
    path[length] = 0;
    return fails(deed, path, may_hang);
}

static int open_any(int folder, const char *path, int flags, mode_t mode) {
    int before = errno;
    char deed = (flags & O_CREAT) && access(path, F_OK) != 0 ? 'm' : 'o';
    errno = before;
    if (fails(deed, path, 1))
        return -1;
    return (int)syscall(SYS_openat, folder, path, flags, mode);
}

#define MODE(flags) \
    mode_t mode = 0; \
    if ((flags) & (O_CREAT | O_TMPFILE)) { \
        va_list rest; \
        va_start(rest, flags); \
        mode = va_arg(rest, mode_t); \
        va_end(rest); \
    }

int open(const char *path, int flags, ...) { MODE(flags) return open_any(AT_FDCWD, path, flags, mode); }
int open64(const char *path, int flags, ...) { MODE(flags) return open_any(AT_FDCWD, path, flags, mode); }
int openat(int folder, const char *path, int flags, ...) { MODE(flags) return open_any(folder, path, flags, mode); }
int openat64(int folder, const char *path, int flags, ...) { MODE(flags) return open_any(folder, path, flags, mode); }

/* Defines a function that fails as ordered, and else is the one that it hides. */
#define HIDE(deed, result, name, parameters, arguments) \
    result name parameters { \
        static result(*real) parameters; \
        if (!real) \
            *(void **)&real = dlsym(RTLD_NEXT, #name); \
        return fails_at(deed, fd, 1) ? -1 : real arguments; \
    }

HIDE('r', ssize_t, read, (int fd, void *to, size_t length), (fd, to, length))
HIDE('r', ssize_t, pread, (int fd, void *to, size_t length, off_t at), (fd, to, length, at))
HIDE('r', ssize_t, pread64, (int fd, void *to, size_t length, off_t at), (fd, to, length, at))
HIDE('r', ssize_t, readv, (int fd, const struct iovec *parts, int count), (fd, parts, count))
HIDE('w', ssize_t, write, (int fd, const void *from, size_t length), (fd, from, length))
HIDE('w', ssize_t, pwrite, (int fd, const void *from, size_t length, off_t at), (fd, from, length, at))
HIDE('w', ssize_t, pwrite64, (int fd, const void *from, size_t length, off_t at), (fd, from, length, at))
HIDE('w', ssize_t, writev, (int fd, const struct iovec *parts, int count), (fd, parts, count))
HIDE('w', int, fallocate, (int fd, int mode, off_t at, off_t length), (fd, mode, at, length))
HIDE('w', int, fallocate64, (int fd, int mode, off_t at, off_t length), (fd, mode, at, length))
HIDE('s', int, fsync, (int fd), (fd))
HIDE('s', int, fdatasync, (int fd), (fd))

ssize_t preadv2(int fd, const struct iovec *parts, int count, off_t at, int flags) {
    int may_hang = !(flags & RWF_NOWAIT);
    if (fails_at('r', fd, may_hang) || (!may_hang && fails_at('n', fd, 0)))
        return -1;
    return syscall(SYS_preadv2, fd, parts, count, at, 0, flags);
}
