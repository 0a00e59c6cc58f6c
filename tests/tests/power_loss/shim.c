/* Preloaded into the recorded process. Each fsync stops the process, so that the test can read its files.
 *
 * It does not intercept writes and renames: some crates make those system calls without libc. */
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

static pthread_mutex_t one_at_a_time = PTHREAD_MUTEX_INITIALIZER;

/* The process neither hangs nor outlives its test. */
__attribute__((constructor)) static void limit_lifetime(void) {
    alarm(120);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
}

int fsync(int fd) {
    struct stat file;
    if (fstat(fd, &file) != 0) return -1;
    pthread_mutex_lock(&one_at_a_time);
    dprintf(STDOUT_FILENO, "\nfsync %llu %llu\n", (unsigned long long)file.st_dev, (unsigned long long)file.st_ino);
    raise(SIGSTOP);
    pthread_mutex_unlock(&one_at_a_time);
    return 0;
}

int fdatasync(int fd) {
    return fsync(fd);
}
