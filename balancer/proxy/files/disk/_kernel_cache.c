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
#include <sys/vfs.h>
#include <unistd.h>

#ifndef RESOLVE_CACHED /* headers before Linux 5.12 */
#define RESOLVE_CACHED 0x20
#endif

static int open_cached(int folder, const char *path, int flags, unsigned resolve) {
    struct open_how how = {.flags = (unsigned)flags | O_CLOEXEC, .resolve = resolve | RESOLVE_CACHED};
    return (int)syscall(SYS_openat2, folder, path, &how, sizeof how);
}

static PyObject *open_root(PyObject *Py_UNUSED(module), PyObject *args) {
    const char *path;
    unsigned long long device, inode;
    if (!PyArg_ParseTuple(args, "yKK", &path, &device, &inode)) return NULL;
    /* The path may lead to a network by now. O_PATH and AT_STATX_DONT_SYNC keep its server from being asked. */
    int root = open_cached(AT_FDCWD, path, O_PATH | O_DIRECTORY, 0);
    if (root < 0) return PyLong_FromLong(-errno);
    struct statx status;
    if (statx(root, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_INO, &status) == 0 && status.stx_ino == inode &&
        makedev(status.stx_dev_major, status.stx_dev_minor) == device)
        return PyLong_FromLong(root);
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
    int descriptor = open_cached(folder, *below ? below : ".", flags, RESOLVE_BENEATH | RESOLVE_NO_XDEV);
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
    long long accessed, modified, changed;
    if (fstat(descriptor, &status) != 0 || !to_nanoseconds(status.st_atim, &accessed) ||
        !to_nanoseconds(status.st_mtim, &modified) || !to_nanoseconds(status.st_ctim, &changed))
        Py_RETURN_NONE;
    return Py_BuildValue("IKKLLLL", (unsigned)status.st_mode, (unsigned long long)status.st_dev,
                         (unsigned long long)status.st_ino, (long long)status.st_size, accessed, modified, changed);
}

static PyObject *read_cached(PyObject *Py_UNUSED(module), PyObject *args) {
    int descriptor;
    Py_ssize_t size;
    long long before, after;
    if (!PyArg_ParseTuple(args, "inL", &descriptor, &size, &before)) return NULL;
    PyObject *content = PyBytes_FromStringAndSize(NULL, size);
    if (content == NULL) return NULL;
    struct iovec place = {PyBytes_AS_STRING(content), (size_t)size};
    struct stat status;
    if (preadv2(descriptor, &place, 1, 0, RWF_NOWAIT) == size && fstat(descriptor, &status) == 0 &&
        to_nanoseconds(status.st_ctim, &after) && after == before)
        return content;
    Py_DECREF(content);
    Py_RETURN_NONE;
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

static PyMethodDef functions[] = {
    {"open_root", open_root, METH_VARARGS, NULL},
    {"open_below", open_below, METH_VARARGS, NULL},
    {"fstat", status_values, METH_VARARGS, NULL},
    {"read_cached", read_cached, METH_VARARGS, NULL},
    {"is_local", is_local, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_kernel_cache", .m_methods = functions};

PyMODINIT_FUNC PyInit__kernel_cache(void) { return PyModuleDef_Init(&definition); }
