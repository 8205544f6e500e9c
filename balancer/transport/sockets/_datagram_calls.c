/* The functions of datagram_calls.py, which is their specification.
 *
 * One `recvmmsg` gets the datagrams and shows that no more wait. If an error follows a datagram, the kernel keeps it for
 * the next call. No call blocks, so none releases the GIL, and all can share the buffers.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <arpa/inet.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#define AT_ONCE 4 /* datagrams; few, because a reader must forward all of them before it can end its turn */
#define DATAGRAM_MAX 65535
#define SOCKETS_PER_TURN 128

typedef union {
    struct sockaddr_in6 v6;
    struct sockaddr_in v4;
    struct sockaddr any;
} Address;

typedef struct {
    _Alignas(struct cmsghdr) char bytes[CMSG_SPACE(sizeof(struct in6_pktinfo))];
} Control;

static PyObject *fileno_name;

/* A closed socket has -1, which the kernel refuses. */
static bool read_descriptor(PyObject *sock, int *fd) {
    PyObject *number = PyObject_CallMethodNoArgs(sock, fileno_name);
    *fd = number == NULL ? -1 : (int)PyLong_AsLong(number);
    Py_XDECREF(number);
    return *fd != -1 || !PyErr_Occurred();
}

/* ---- receiving */

static PyObject *ready(PyObject *Py_UNUSED(module), PyObject *epoll) {
    struct epoll_event events[SOCKETS_PER_TURN];
    int fd;
    if (!read_descriptor(epoll, &fd))
        return NULL;
    int count = epoll_wait(fd, events, SOCKETS_PER_TURN, 0);
    if (count < 0)
        return errno == EINTR ? PyList_New(0) : PyErr_SetFromErrno(PyExc_OSError);
    PyObject *found = PyList_New(count);
    for (int at = 0; found != NULL && at < count; at++) {
        PyObject *number = PyLong_FromLong(events[at].data.fd);
        if (number == NULL)
            Py_CLEAR(found);
        else
            PyList_SET_ITEM(found, at, number);
    }
    return found;
}

/* `inet_ntop` would call `sprintf`, which is slow. */
static PyObject *new_ipv4_host(const uint8_t *bytes) {
    char text[INET_ADDRSTRLEN], *end = text;
    for (int at = 0; at < 4; at++) {
        if (bytes[at] >= 100)
            *end++ = '0' + bytes[at] / 100;
        if (bytes[at] >= 10)
            *end++ = '0' + bytes[at] / 10 % 10;
        *end++ = '0' + bytes[at] % 10;
        *end++ = '.';
    }
    return PyUnicode_FromStringAndSize(text, end - text - 1);
}

static PyObject *new_peer(const Address *address) {
    if (address->any.sa_family == AF_INET)
        return Py_BuildValue("Ni", new_ipv4_host((const uint8_t *)&address->v4.sin_addr), ntohs(address->v4.sin_port));
    const struct sockaddr_in6 *v6 = &address->v6;
    char host[INET6_ADDRSTRLEN];
    if (inet_ntop(v6->sin6_family, &v6->sin6_addr, host, sizeof host) == NULL)
        return PyErr_SetFromErrno(PyExc_OSError);
    return Py_BuildValue("siII", host, ntohs(v6->sin6_port), ntohl(v6->sin6_flowinfo), v6->sin6_scope_id);
}

static bool holds(const struct cmsghdr *part, int level, int type, size_t size) {
    return part->cmsg_level == level && part->cmsg_type == type && part->cmsg_len >= CMSG_LEN(size);
}

static PyObject *new_own_address(struct msghdr *message) {
    for (struct cmsghdr *part = CMSG_FIRSTHDR(message); part != NULL; part = CMSG_NXTHDR(message, part)) {
        if (holds(part, IPPROTO_IP, IP_PKTINFO, sizeof(struct in_pktinfo)))
            return PyBytes_FromStringAndSize((char *)&((struct in_pktinfo *)CMSG_DATA(part))->ipi_spec_dst, 4);
        if (holds(part, IPPROTO_IPV6, IPV6_PKTINFO, sizeof(struct in6_pktinfo)))
            return PyBytes_FromStringAndSize((char *)&((struct in6_pktinfo *)CMSG_DATA(part))->ipi6_addr, 16);
    }
    return PyBytes_FromStringAndSize(NULL, 0);
}

/* Takes over the reference to `datagram`. */
static PyObject *with_addresses(PyObject *datagram, struct msghdr *message) {
    PyObject *peer = new_peer(message->msg_name), *own = peer == NULL ? NULL : new_own_address(message);
    PyObject *all = own == NULL ? NULL : PyTuple_Pack(3, datagram, peer, own);
    Py_DECREF(datagram);
    Py_XDECREF(peer);
    Py_XDECREF(own);
    return all;
}

static PyObject *receive_some(PyObject *sock, int most, bool wants_addresses) {
    static char buffers[AT_ONCE][DATAGRAM_MAX];
    struct mmsghdr messages[AT_ONCE];
    struct iovec vectors[AT_ONCE];
    Address peers[AT_ONCE];
    Control controls[AT_ONCE];
    int fd;
    if (!read_descriptor(sock, &fd))
        return NULL;
    for (int at = 0; at < most; at++) {
        vectors[at] = (struct iovec){buffers[at], DATAGRAM_MAX};
        peers[at].any.sa_family = AF_UNSPEC;
        messages[at].msg_hdr = (struct msghdr){.msg_iov = &vectors[at], .msg_iovlen = 1,
                                               .msg_name = wants_addresses ? &peers[at] : NULL,
                                               .msg_namelen = sizeof(Address),
                                               .msg_control = &controls[at], .msg_controllen = sizeof(Control)};
    }
    int count = recvmmsg(fd, messages, most, MSG_DONTWAIT, NULL);
    if (count < 0)
        return errno == EAGAIN ? PyList_New(0) : PyErr_SetFromErrno(PyExc_OSError);
    PyObject *found = PyList_New(count);
    for (int at = 0; found != NULL && at < count; at++) {
        PyObject *item = PyBytes_FromStringAndSize(buffers[at], messages[at].msg_len);
        if (item != NULL && wants_addresses)
            item = with_addresses(item, &messages[at].msg_hdr);
        if (item == NULL)
            Py_CLEAR(found);
        else
            PyList_SET_ITEM(found, at, item);
    }
    return found;
}

static PyObject *receive(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    long most = count == 2 ? PyLong_AsLong(args[1]) : 0;
    if (most < 1 || most > AT_ONCE)
        return PyErr_Format(PyExc_ValueError, "receive takes a socket and a number from 1 to %d", AT_ONCE);
    return receive_some(args[0], (int)most, false);
}

static PyObject *receive_from(PyObject *Py_UNUSED(module), PyObject *sock) { return receive_some(sock, AT_ONCE, true); }

/* ---- sending */

static uint32_t number_at(PyObject *peer, int at) { return PyLong_AsUnsignedLongMask(PyTuple_GET_ITEM(peer, at)); }

/* Returns the size of the address, or 0 with an exception. */
static socklen_t read_peer(PyObject *peer, Address *address) {
    Py_ssize_t size = PyTuple_Check(peer) ? PyTuple_GET_SIZE(peer) : 0;
    const char *host = size == 0 ? "" : PyUnicode_AsUTF8(PyTuple_GET_ITEM(peer, 0));
    if (host == NULL)
        return 0;
    if (size == 2 && inet_pton(AF_INET, host, &address->v4.sin_addr) == 1) {
        address->v4.sin_family = AF_INET;
        address->v4.sin_port = htons(number_at(peer, 1));
    } else if (size == 4 && inet_pton(AF_INET6, host, &address->v6.sin6_addr) == 1) {
        address->v6.sin6_family = AF_INET6;
        address->v6.sin6_port = htons(number_at(peer, 1));
        address->v6.sin6_flowinfo = htonl(number_at(peer, 2));
        address->v6.sin6_scope_id = number_at(peer, 3);
    } else {
        PyErr_Format(PyExc_ValueError, "%R is no address from receive_from", peer);
    }
    return PyErr_Occurred() ? 0 : size == 2 ? sizeof address->v4 : sizeof address->v6;
}

static PyObject *send_to(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (count != 3 || !PyBytes_Check(args[1]))
        return PyErr_Format(PyExc_TypeError, "send_to takes a socket, bytes, and an address or None");
    Address peer = {0};
    socklen_t size = 0;
    int fd;
    if (!read_descriptor(args[0], &fd) || (args[2] != Py_None && (size = read_peer(args[2], &peer)) == 0))
        return NULL;
    ssize_t sent = sendto(fd, PyBytes_AS_STRING(args[1]), PyBytes_GET_SIZE(args[1]), MSG_DONTWAIT,
                          size == 0 ? NULL : &peer.any, size);
    return sent < 0 ? PyErr_SetFromErrno(PyExc_OSError) : PyLong_FromSsize_t(sent);
}

/* ---- reuse */

/* Linux frees a port that it has chosen itself (`__udp_disconnect`). connect(2) does not promise that, so we check. */
static PyObject *disconnect(PyObject *Py_UNUSED(module), PyObject *sock) {
    Address nobody = {.any.sa_family = AF_UNSPEC}, own;
    int fd;
    if (!read_descriptor(sock, &fd))
        return NULL;
    if (connect(fd, &nobody.any, sizeof nobody.any) < 0 || getsockname(fd, &own.any, &(socklen_t){sizeof own}) < 0)
        Py_RETURN_FALSE;
    return PyBool_FromLong((own.any.sa_family == AF_INET ? own.v4.sin_port : own.v6.sin6_port) == 0);
}

static PyMethodDef functions[] = {
    {"disconnect", disconnect, METH_O, NULL},
    {"ready", ready, METH_O, NULL},
    {"receive", (PyCFunction)(void (*)(void))receive, METH_FASTCALL, NULL},
    {"receive_from", receive_from, METH_O, NULL},
    {"send_to", (PyCFunction)(void (*)(void))send_to, METH_FASTCALL, NULL},
    {NULL},
};

static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_datagram_calls", .m_size = -1, .m_methods = functions};

PyMODINIT_FUNC PyInit__datagram_calls(void) {
    PyObject *module = (fileno_name = PyUnicode_InternFromString("fileno")) ? PyModule_Create(&definition) : NULL;
    if (module != NULL && PyModule_AddIntMacro(module, AT_ONCE) < 0)
        Py_CLEAR(module);
    return module;
}
