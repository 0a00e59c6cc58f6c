/* Preloaded. Kills the process after its KILL_AFTER-th step: a creation, rename, removal or fsync. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

static atomic_int steps;

static int step(int result) {
    if (0 <= result && atoi(getenv("KILL_AFTER")) <= ++steps) {
        kill(getpid(), SIGKILL);
        for (;;) pause();
    }
    return result;
}

int open64(const char *path, int flags, ...) {
    int (*next)(const char *, int, ...) = dlsym(RTLD_NEXT, "open64");
    if (!(flags & O_CREAT)) return next(path, flags);
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    return step(next(path, flags, mode));
}

#define STEP(name, parameters, arguments) \
    int name parameters { return step(((int (*) parameters)dlsym(RTLD_NEXT, #name)) arguments); }

STEP(mkdir, (const char *path, mode_t mode), (path, mode))
STEP(rename, (const char *from, const char *to), (from, to))
STEP(rmdir, (const char *path), (path))
STEP(unlink, (const char *path), (path))
STEP(unlinkat, (int dir, const char *path, int flags), (dir, path, flags))

/* A kill loses no cached data, so nothing needs to reach the disk. The fsync of a directory follows another step, and a
 * thread's further fsyncs of a file change no name. */
int fsync(int fd) {
    static _Thread_local ino_t last;
    struct stat file;
    if (fstat(fd, &file) != 0) return -1;
    if (S_ISDIR(file.st_mode) || file.st_ino == last) return 0;
    last = file.st_ino;
    return step(0);
}

int fdatasync(int fd) {
    return fsync(fd);
}
