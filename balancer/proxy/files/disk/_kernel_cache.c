/* The system calls that `disks.py` needs and Python lacks. `_kernel_cache.pyi` describes the functions.
 *
 * Only `is_local` may wait, so only it releases the GIL. Failures are results and not exceptions, because most lookups
 * ask for several names that do not exist.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include <errno.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <linux/openat2.h>
#include <stdbool.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <sys/uio.h>
#include <sys/utsname.h>
#include <sys/vfs.h>
#include <time.h>
#include <unistd.h>

#ifndef RESOLVE_CACHED /* headers before Linux 5.12 */
#define RESOLVE_CACHED 0x20
#endif
#ifndef SYS_cachestat /* headers before Linux 6.5; new calls have the same order on all architectures */
#define SYS_cachestat (SYS_openat2 + 14)
#endif
#define COUNTED_MAX (8 * 1024 * 1024) /* bytes; `cachestat` visits each page */
#define BELOW (RESOLVE_BENEATH | RESOLVE_NO_XDEV | RESOLVE_NO_SYMLINKS) /* threads judge links */

struct version {
    unsigned long long inode;
    long long changed; /* the ctime in nanoseconds */
};

static int open_cached(int folder, const char *path, int flags, unsigned resolve) {
    struct open_how how = {.flags = (unsigned)flags | O_CLOEXEC, .resolve = resolve | RESOLVE_CACHED};
    return (int)syscall(SYS_openat2, folder, path, &how, sizeof how);
}

/* A path may lead to a network by now. O_PATH and AT_STATX_DONT_SYNC keep its server from being asked. */
static bool is_inode(int place, const char *path, unsigned long long device, unsigned long long inode, struct statx *status) {
    return statx(place, path, AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_INO | STATX_CTIME, status) == 0 &&
           status->stx_ino == inode && makedev(status->stx_dev_major, status->stx_dev_minor) == device;
}

static PyObject *open_root(PyObject *Py_UNUSED(module), PyObject *args) {
    const char *path;
    unsigned long long device, inode;
    if (!PyArg_ParseTuple(args, "yKK", &path, &device, &inode)) return NULL;
    int root = open_cached(AT_FDCWD, path, O_PATH | O_DIRECTORY, 0);
    if (root < 0) return PyLong_FromLong(-errno);
    struct statx status;
    if (is_inode(root, "", device, inode, &status)) return PyLong_FromLong(root);
    close(root);
    return PyLong_FromLong(-ESTALE);
}

static PyObject *open_below(PyObject *Py_UNUSED(module), PyObject *args) {
    int folder, flags;
    const char *root, *path;
    if (!PyArg_ParseTuple(args, "iyyi", &folder, &root, &path, &flags)) return NULL;
    size_t length = strlen(root);
    if (strncmp(path, root, length) != 0 || (path[length] != '/' && path[length] != '\0')) return PyLong_FromLong(-EXDEV);
    const char *below = path + length + (path[length] == '/');
    int descriptor = open_cached(folder, *below ? below : ".", flags, BELOW);
    return PyLong_FromLong(descriptor < 0 ? -errno : descriptor);
}

/* Returns false if the time does not fit, as after the year 2262. */
static bool to_nanoseconds(struct timespec time, long long *result) {
    return !__builtin_mul_overflow(time.tv_sec, 1000000000LL, result) && !__builtin_add_overflow(*result, time.tv_nsec, result);
}

static PyObject *status_values(PyObject *Py_UNUSED(module), PyObject *args) {
    int descriptor;
    if (!PyArg_ParseTuple(args, "i", &descriptor)) return NULL;
    struct stat status;
    long long modified, changed;
    if (fstat(descriptor, &status) != 0 || !to_nanoseconds(status.st_mtim, &modified) || !to_nanoseconds(status.st_ctim, &changed))
        Py_RETURN_NONE;
    return Py_BuildValue("IKKLLL", (unsigned)status.st_mode, (unsigned long long)status.st_dev,
                         (unsigned long long)status.st_ino, (long long)status.st_size, modified, changed);
}

static bool is_time(struct timespec time, long long expected) {
    long long nanoseconds;
    return to_nanoseconds(time, &nanoseconds) && nanoseconds == expected;
}

static bool is_after(struct timespec one, struct timespec other) {
    return one.tv_sec != other.tv_sec ? one.tv_sec > other.tv_sec : one.tv_nsec > other.tv_nsec;
}

/* The rule of `relatime` in mount(8). Even with RWF_NOWAIT, a read that renews the access time can wait for the journal. */
static bool is_atime_due(const struct stat *status, long lasts) {
    return lasts >= 0 && (!is_after(status->st_atim, status->st_mtim) || !is_after(status->st_atim, status->st_ctim) ||
                          status->st_atim.tv_sec <= time(NULL) - lasts);
}

/* Since Linux 6.12, RWF_NOWAIT starts to read what is missing, and that waits if the disk hangs. So all of the file must
 * be cached. `cachestat` tells this only to users who own the file or may write it. */
static bool reads_without_disk(int descriptor, off_t size) {
    struct { uint64_t offset, length; } range = {0, (uint64_t)size};
    struct { uint64_t cached, others[4]; } pages;
    if (size > COUNTED_MAX) return false;
    if (syscall(SYS_cachestat, descriptor, &range, &pages, 0) == 0) return pages.cached * (uint64_t)getpagesize() >= range.length;
    bool has_call = errno != ENOSYS;
    struct utsname system;
    if (uname(&system) != 0 || strverscmp(system.release, "6.12") >= 0) return false;
    return !has_call || strverscmp(system.release, "6.5") >= 0; /* an older kernel with the call has other backports too */
}

/* A write sets the ctime before it changes the content, so the last check notices it. */
static PyObject *read_version(int descriptor, struct version version, Py_ssize_t size, long atime_lasts) {
    struct stat status;
    if (fstat(descriptor, &status) != 0 || status.st_ino != version.inode || !is_time(status.st_ctim, version.changed)) Py_RETURN_NONE;
    if (size > 0 && (is_atime_due(&status, atime_lasts) || !reads_without_disk(descriptor, status.st_size))) Py_RETURN_NONE;
    PyObject *content = PyBytes_FromStringAndSize(NULL, size);
    if (content == NULL) return NULL;
    struct iovec place = {PyBytes_AS_STRING(content), (size_t)size};
    if (preadv2(descriptor, &place, 1, 0, RWF_NOWAIT) == size && fstat(descriptor, &status) == 0 && is_time(status.st_ctim, version.changed))
        return content;
    Py_DECREF(content);
    Py_RETURN_NONE;
}

static PyObject *read_cached(PyObject *Py_UNUSED(module), PyObject *args) {
    int descriptor;
    struct version file;
    Py_ssize_t size;
    long atime_lasts;
    if (!PyArg_ParseTuple(args, "i(KL)nl", &descriptor, &file.inode, &file.changed, &size, &atime_lasts)) return NULL;
    return read_version(descriptor, file, size, atime_lasts);
}

static bool is_version(int place, const char *path, unsigned long long device, struct version version) {
    struct statx status;
    return is_inode(place, path, device, version.inode, &status) &&
           is_time((struct timespec){.tv_sec = status.stx_ctime.tv_sec, .tv_nsec = status.stx_ctime.tv_nsec}, version.changed);
}

/* `versions` are those of `folder` and its nearest parents. ".." needs no lookup, so it never waits for a disk. */
static bool are_folders_unchanged(int folder, unsigned long long device, const char *versions, size_t count) {
    char path[PATH_MAX], *end = path;
    *end = '\0';
    for (size_t at = 0; at < count; at++) {
        struct version version;
        memcpy(&version, versions + at * sizeof version, sizeof version);
        if (end + sizeof "../" > path + sizeof path || !is_version(folder, path, device, version)) return false;
        end = stpcpy(end, "../");
    }
    return count > 0;
}

static int open_folder(const char *root_path, const char *below, size_t length) {
    char path[PATH_MAX];
    if (length >= sizeof path) return -1;
    *(char *)mempcpy(path, below, length) = '\0';
    int root = open_cached(AT_FDCWD, root_path, O_PATH | O_DIRECTORY, 0);
    if (root < 0 || length == 0) return root;
    int folder = open_cached(root, path, O_PATH | O_DIRECTORY, BELOW);
    close(root);
    return folder;
}

static PyObject *read_unchanged(PyObject *Py_UNUSED(module), PyObject *args) {
    const char *root_path, *path, *packed;
    struct { unsigned long long device; long long size; struct version version; } file;
    Py_ssize_t length;
    long atime_lasts;
    if (!PyArg_ParseTuple(args, "yyy#l", &root_path, &path, &packed, &length, &atime_lasts)) return NULL;
    if ((size_t)length < sizeof file) Py_RETURN_NONE;
    memcpy(&file, packed, sizeof file);
    const char *slash = strrchr(path, '/'), *name = slash == NULL ? path : slash + 1;
    int folder = open_folder(root_path, path, (size_t)(name - path)), descriptor = -1;
    if (folder < 0) Py_RETURN_NONE;
    /* The folder is on the mount of the root, so its device also shows that the root is still local. */
    if (are_folders_unchanged(folder, file.device, packed + sizeof file, ((size_t)length - sizeof file) / sizeof(struct version)))
        descriptor = open_cached(folder, name, O_RDONLY | O_NONBLOCK | O_NOCTTY, BELOW);
    close(folder);
    if (descriptor < 0) Py_RETURN_NONE;
    PyObject *content = read_version(descriptor, file.version, (Py_ssize_t)file.size, atime_lasts);
    close(descriptor);
    return content;
}

static PyObject *is_local(PyObject *Py_UNUSED(module), PyObject *args) {
    int descriptor, failed;
    if (!PyArg_ParseTuple(args, "i", &descriptor)) return NULL;
    struct statfs system;
    Py_BEGIN_ALLOW_THREADS
    failed = fstatfs(descriptor, &system);
    Py_END_ALLOW_THREADS
    unsigned type = failed ? 0 : (unsigned)system.f_type;
    return PyBool_FromLong(type == EXT4_SUPER_MAGIC || type == XFS_SUPER_MAGIC || type == BTRFS_SUPER_MAGIC);
}

static PyObject *may_try(PyObject *Py_UNUSED(module), PyObject *args) {
    int descriptor;
    return PyArg_ParseTuple(args, "i", &descriptor) ? PyBool_FromLong(reads_without_disk(descriptor, 0)) : NULL;
}

static PyMethodDef functions[] = {
    {"may_try", may_try, METH_VARARGS, NULL},
    {"open_root", open_root, METH_VARARGS, NULL},
    {"open_below", open_below, METH_VARARGS, NULL},
    {"fstat", status_values, METH_VARARGS, NULL},
    {"read_cached", read_cached, METH_VARARGS, NULL},
    {"read_unchanged", read_unchanged, METH_VARARGS, NULL},
    {"is_local", is_local, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_kernel_cache", .m_methods = functions};

PyMODINIT_FUNC PyInit__kernel_cache(void) { return PyModuleDef_Init(&definition); }
