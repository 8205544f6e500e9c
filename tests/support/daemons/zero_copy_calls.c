/* Preloaded into a daemon. Files in the folder ZERO_COPY_CALLS control and count its calls; see zero_copy_calls.py. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char *path_of(const char *name) {
    static _Thread_local char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("ZERO_COPY_CALLS"), name);
    return path;
}

static int is_set(const char *name) {
    return access(path_of(name), F_OK) == 0;
}

static ssize_t counted(const char *name, ssize_t size) {
    if (size > 0) {
        int file = open(path_of(name), O_WRONLY | O_CREAT | O_APPEND, 0600);
        dprintf(file, "%zd\n", size);
        close(file);
    }
    return size;
}

static ssize_t refusal(void) {
    errno = ENOSYS;
    return -1;
}

ssize_t splice(int source, loff_t *from, int target, loff_t *to, size_t size, unsigned flags) {
    int fills = fcntl(target, F_GETPIPE_SZ) > 0;
    if (is_set(fills ? "refuse-input" : "refuse-output"))
        return refusal();
    ssize_t moved = syscall(SYS_splice, source, from, target, to, size, flags);
    return fills ? moved : counted("splice", moved);
}

ssize_t sendfile64(int target, int file, off64_t *offset, size_t size) {
    if (is_set("refuse-output"))
        return refusal();
    for (counted("hung", is_set("hang")); is_set("hang");)
        usleep(1000);
    return counted("sendfile", syscall(SYS_sendfile, target, file, offset, size));
}
