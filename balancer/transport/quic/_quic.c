/* QUIC and HTTP/3 on a UDP socket. ngtcp2 does QUIC, GnuTLS its handshake, and nghttp3 the frames of HTTP/3. Packets
 * and their timers stay in this extension. Python sees heads in the form of HTTP/1.1, as with HTTP/2.
 *
 * `_quic.pyi` describes the interface. This file has the type `Server`, and each header file beside it has one part:
 *
 *     _libraries.h        loads what `_ngtcp2.h`, `_nghttp3.h` and `_gnutls.h` declare
 *     _udp.h              the socket
 *     _schedule.h         rings and timers
 *     _memory.h           counts the memory of the libraries
 *     _state.h            the state of all objects, errors, and events
 *     _streams.h          credit, resets and the end of a stream
 *     _requests.h         heads and content from the client
 *     _control_stream.h   the client's other streams
 *     _responses.h        content for the client
 *     _tls.h              certificates and the TLS session
 *     _quic_callbacks.h   what ngtcp2 calls
 *     _connection.h       what Python calls on a connection
 *     _sending.h          writes packets, and releases connections
 *     _stateless.h        Retry, version negotiation and stateless resets
 *     _receiving.h        reads packets, and begins connections
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <netinet/in.h>
#include <stddef.h>
#include <string.h>
#include <structmember.h>
#include <sys/socket.h>

#include "_libraries.h"

/* The code for heads is that of HTTP/2, and expects these names. nghttp3 reads the Priority field itself. */
typedef nghttp3_nv nghttp2_nv;
typedef nghttp3_pri nghttp2_extpri;
enum { FIELD_NO_INDEX = 0 };
static void read_priority(nghttp3_pri *priority, const uint8_t *value, size_t size) {}
#include "../../protocols/http2/_request_head.h"
#include "../../protocols/http2/_fields.h"

#include "_udp.h"
#include "_schedule.h"
#include "_memory.h"
#include "_state.h"
#include "_streams.h"
#include "_requests.h"
#include "_control_stream.h"
#include "_responses.h"
#include "_tls.h"
#include "_quic_callbacks.h"
#include "_connection.h"
#include "_sending.h"
#include "_stateless.h"
#include "_receiving.h"

#define SLICE (SECOND / 1000) /* reading and sending each yield to the event loop after this time */
#define LONGEST 86400.0       /* seconds; longer timeouts are cut, so that nanoseconds do not overflow */

static PyObject *Server_new(PyTypeObject *type, PyObject *args, PyObject *names) {
    int descriptor, error;
    const char *prefix, *secret;
    Py_ssize_t prefix_size, secret_size;
    PyObject *choose;
    if (!PyArg_ParseTuple(args, "iy#y#O", &descriptor, &prefix, &prefix_size, &secret, &secret_size, &choose))
        return NULL;
    if (!loaded)
        return PyErr_Format(PyExc_RuntimeError, "the libraries are not loaded");
    if (prefix_size != PREFIX_BYTES || secret_size != SECRET_BYTES)
        return PyErr_Format(PyExc_ValueError, "the prefix needs %d bytes, and the secret %d", PREFIX_BYTES, SECRET_BYTES);
    if (priorities == NULL && (error = gnutls_priority_init(&priorities, PRIORITIES, NULL)))
        return PyErr_Format(PyExc_OSError, "GnuTLS refuses the ciphers of QUIC: %s", gnutls_strerror(error));
    Server *self = (Server *)type->tp_alloc(type, 0);
    if (self == NULL)
        return NULL;
    init_link(&self->ready);
    init_link(&self->proved);
    memcpy(self->prefix, prefix, PREFIX_BYTES);
    memcpy(self->secret, secret, SECRET_BYTES);
    fill_random(self->ticket_key, TICKET_KEY_BYTES);
    self->choose = Py_NewRef(choose);
    self->accepting = 1;
    if (open_udp(&self->udp, descriptor))
        PyErr_SetFromErrno(PyExc_OSError);
    else if ((self->by_id = PyDict_New()) != NULL && (self->news = PyList_New(0)) != NULL)
        return (PyObject *)self;
    Py_DECREF(self);
    return NULL;
}

static PyObject *Server_configure(Server *self, PyObject *given) {
    Limits new;
    if (!PyArg_Parse(given, "(iiiddiii)", &new.max_streams, &new.head_bytes, &new.header_count, &new.handshake_seconds,
                     &new.idle_seconds, &new.retry_above, &new.max_handshakes, &new.handshakes_per_address))
        return NULL;
    if (!(new.max_streams > 0 && new.head_bytes > 0 && new.header_count > 0 && new.handshake_seconds > 0
          && new.idle_seconds > 0 && new.retry_above >= 0 && new.max_handshakes > 0 && new.handshakes_per_address > 0))
        return PyErr_Format(PyExc_ValueError, "limits must be positive, and only retry_above may be 0: %R", given);
    new.handshake_seconds = Py_MIN(new.handshake_seconds, LONGEST);
    new.idle_seconds = Py_MIN(new.idle_seconds, LONGEST);
    self->limits = new;
    Py_RETURN_NONE;
}

static PyObject *Server_set_ticket_key(Server *self, PyObject *key) {
    if (!PyBytes_Check(key) || PyBytes_GET_SIZE(key) != TICKET_KEY_BYTES)
        return PyErr_Format(PyExc_ValueError, "the key needs %d bytes", TICKET_KEY_BYTES);
    memcpy(self->ticket_key, PyBytes_AS_STRING(key), TICKET_KEY_BYTES);
    Py_RETURN_NONE;
}

static PyObject *Server_accept(Server *self, PyObject *accepting) {
    self->accepting = accepting == Py_True;
    Py_RETURN_NONE;
}

static PyObject *Server_refuse(Server *self, PyObject *refusing) {
    self->refusing = refusing == Py_True;
    Py_RETURN_NONE;
}

/* Begins a call that runs the libraries. `choose` must not make another one. */
static int enter(Server *self) {
    if (self->busy || self->choose == NULL) {
        PyErr_SetString(PyExc_RuntimeError, self->busy ? "the server is in use" : "the server is closed");
        return -1;
    }
    self->busy = 1;
    self->now = clock_now();
    return 0;
}

/* Handles received packets until `deadline`. The rest waits for the next call. Returns -1 with an exception. */
static int route_packets(Server *self, uint64_t deadline) {
    for (; has_packet(&self->udp) && self->now < deadline; self->now = clock_now()) {
        Packet packet = next_packet(&self->udp);
        if (route_packet(self, &packet))
            return -1;
    }
    return 0;
}

static PyObject *Server_receive(Server *self, PyObject *none) {
    if (enter(self))
        return NULL;
    uint64_t deadline = self->now + SLICE;
    for (int count = MESSAGES; route_packets(self, deadline) == 0 && count == MESSAGES && self->now < deadline;)
        if ((count = read_messages(&self->udp)) < 0)
            PyErr_SetFromErrno(PyExc_OSError);
    self->busy = 0;
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

static void give_turns(Server *self) {
    send_batch(&self->udp);
    for (uint64_t deadline = self->now + SLICE; !self->udp.out.blocked && self->now < deadline; self->now = clock_now()) {
        while (next_due(&self->timers) <= self->now) {
            wake(OWNER(self->timers.all[0], Connection, timer));
            set_timer(&self->timers, self->timers.all[0], NEVER);
        }
        if (is_alone(&self->ready))
            break;
        take_turn(OWNER(self->ready.after, Connection, ready));
    }
}

static double seconds_to_wait(const Server *self) {
    uint64_t due = is_alone(&self->ready) ? next_due(&self->timers) : 0;
    if (has_packet(&self->udp))
        return 0;
    if (self->udp.out.blocked || due == NEVER)
        return INFINITY;
    return due <= self->now ? 0 : (double)(due - self->now) / SECOND;
}

static PyObject *Server_send(Server *self, PyObject *none) {
    if (enter(self))
        return NULL;
    int failed = route_packets(self, self->now + SLICE); /* for these, the socket will not become readable again */
    if (!failed)
        give_turns(self);
    self->busy = 0;
    return failed ? NULL : PyFloat_FromDouble(seconds_to_wait(self));
}

static PyObject *Server_events(Server *self, PyObject *none) {
    Py_ssize_t count = PyList_GET_SIZE(self->news);
    PyObject *pairs = PyList_New(0);
    for (Py_ssize_t i = 0; pairs != NULL && i < count; i++) {
        Connection *connection = (Connection *)PyList_GET_ITEM(self->news, i);
        collect(&pairs, PyTuple_Pack(2, connection, connection->events));
    }
    if (pairs == NULL)
        return NULL;
    for (Py_ssize_t i = 0; i < count; i++) {
        Connection *connection = (Connection *)PyList_GET_ITEM(self->news, i);
        Py_CLEAR(connection->events);
        connection->batch++;
        connection->has_sent = 0;
    }
    PyList_SetSlice(self->news, 0, count, NULL); /* emptying a list cannot fail */
    return pairs;
}

static PyObject *Server_counters(Server *self, PyObject *none) {
    const Udp *udp = &self->udp;
    return Py_BuildValue("(KKKKKKKKKKKKKKK)", self->timers.count - self->handshakes, self->handshakes, self->accepted,
                         self->failed_handshakes, self->timed_out_handshakes, self->dropped_handshakes, self->retries,
                         self->version_negotiations, self->stateless_resets, self->migrations, udp->packets_in,
                         udp->packets_out, udp->bytes_in, udp->bytes_out, udp->send_errors);
}

static void release_all(Server *self) {
    while (self->timers.count) {
        Connection *connection = OWNER(self->timers.all[self->timers.count - 1], Connection, timer);
        end_with(connection, NGHTTP3_H3_NO_ERROR, "", 0);
        release(connection);
    }
    Py_CLEAR(self->choose);
}

static PyObject *Server_close(Server *self, PyObject *none) {
    if (enter(self))
        return NULL;
    release_all(self);
    self->busy = 0;
    Py_RETURN_NONE;
}

static void Server_dealloc(Server *self) {
    self->udp.descriptor = -1; /* its number may belong to another file by now */
    release_all(self);
    free(self->timers.all);
    free(self->udp.in.bytes);
    Py_XDECREF(self->by_id);
    Py_XDECREF(self->news);
    Py_TYPE(self)->tp_free(self);
}

#define METHOD(name, kind) {#name, (PyCFunction)Server_##name, kind, NULL}
static PyTypeObject ServerType = {
    PyVarObject_HEAD_INIT(NULL, 0).tp_name = "balancer.transport.quic._quic.Server",
    .tp_basicsize = sizeof(Server),
    .tp_new = Server_new,
    .tp_dealloc = (destructor)Server_dealloc,
    .tp_methods = (PyMethodDef[]){
        METHOD(configure, METH_O), METHOD(set_ticket_key, METH_O), METHOD(accept, METH_O), METHOD(refuse, METH_O),
        METHOD(receive, METH_NOARGS), METHOD(send, METH_NOARGS), METHOD(events, METH_NOARGS),
        METHOD(counters, METH_NOARGS), METHOD(close, METH_NOARGS), {0}},
    .tp_members = (PyMemberDef[]){{"blocked", T_BOOL, offsetof(Server, udp.out.blocked), READONLY, NULL}, {0}},
};

static PyMethodDef functions[] = {{"load", load, METH_VARARGS, NULL}, {0}};
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_quic", .m_size = -1, .m_methods = functions};

PyMODINIT_FUNC PyInit__quic(void) {
    PyObject *module = PyModule_Create(&definition);
    if (module != NULL
        && (PyModule_AddType(module, &CertificatesType) || PyModule_AddType(module, &ConnectionType)
            || PyModule_AddType(module, &ServerType)))
        Py_CLEAR(module);
    return module;
}
