/* The type `Connection`: what Python calls. `_quic.pyi` describes it. */
#include <arpa/inet.h>

#define INTERIM_MEMORY (4 << 20) /* with more bytes in the libraries, 1xx responses are dropped: the client does not read */
#define SMALL 16384              /* bytes of complete responses that may leave without a SENT event */

static uint64_t http3_code(long code) {
    switch (code) {
    case NO_ERROR: return NGHTTP3_H3_NO_ERROR;
    case PROTOCOL_ERROR: return NGHTTP3_H3_GENERAL_PROTOCOL_ERROR;
    case REFUSED_STREAM: return NGHTTP3_H3_REQUEST_REJECTED;
    case CANCEL: return NGHTTP3_H3_REQUEST_CANCELLED;
    case ENHANCE_YOUR_CALM: return NGHTTP3_H3_EXCESSIVE_LOAD;
    case HTTP_1_1_REQUIRED: return NGHTTP3_H3_VERSION_FALLBACK;
    default: return NGHTTP3_H3_INTERNAL_ERROR;
    }
}

/* Returns the stream with a number that Python gave, or NULL if it is closed or was not reported. If `given` is not an
 * integer, this sets an exception. */
static Stream *find(Connection *self, PyObject *given) {
    int overflow;
    long long number = PyLong_AsLongLongAndOverflow(given, &overflow);
    Stream *stream = number < 1 || number > self->last || self->over ? NULL : *slot_of(self, 4 * (number - 1));
    return stream == NULL || !stream->reported ? NULL : stream;
}

/* ---- requests */

static PyObject *Connection_limit_heads(Connection *self, PyObject *args) {
    return PyArg_ParseTuple(args, "ii", &self->limits.head_bytes, &self->limits.header_count) ? Py_NewRef(Py_None) : NULL;
}

static PyObject *Connection_take(Connection *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (stream == NULL)
        return PyErr_Occurred() ? NULL : Py_BuildValue("(yO)", "", Py_False);
    PyObject *body = PyBytes_FromStringAndSize(stream->body.text, (Py_ssize_t)stream->body.size);
    if (body == NULL)
        return NULL;
    stream->noted = 0;
    drop_body(self, stream);
    return Py_BuildValue("(NO)", body, stream->complete && !stream->shut ? Py_True : Py_False);
}

static PyObject *Connection_has_body(Connection *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (stream == NULL)
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
    stream->noted = stream->body.size || stream->complete;
    return stream->noted ? PyBool_FromLong(stream->body.size || stream->trailers != NULL) : Py_NewRef(Py_None);
}

static PyObject *Connection_trailers(Connection *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (PyErr_Occurred())
        return NULL;
    return stream == NULL || stream->trailers == NULL ? PyBytes_FromStringAndSize(NULL, 0) : Py_NewRef(stream->trailers);
}

/* ---- responses */

static PyObject *send_content(Connection *self, Stream *stream, PyObject *content, int last, PyObject *trailers) {
    if (queue(self, stream, content, 0) || (last && finish(self, stream, trailers)))
        return NULL;
    check_http(self, nghttp3_conn_resume_stream(self->http, stream->id));
    self->watched |= !last || self->queued > SMALL;
    wake(self);
    return PyLong_FromSize_t(stream->queued);
}

/* Tells a browser to send its next requests over TCP (RFC 7838 section 3). After an error, `fields` is freed. */
static int clear_alt_svc(Fields *fields) {
    nghttp3_nv *all = malloc((fields->count + 1) * sizeof *all);
    if (all != NULL)
        memcpy(all, fields->all, fields->count * sizeof *all);
    free_fields(fields);
    if (all == NULL) {
        PyErr_NoMemory();
        return -1;
    }
    all[fields->count++] = (nghttp3_nv){.name = (uint8_t *)"alt-svc", .namelen = 7, .value = (uint8_t *)"clear", .valuelen = 5};
    fields->all = all;
    return 0;
}

static PyObject *Connection_respond(Connection *self, PyObject *const *args, Py_ssize_t count) {
    static const nghttp3_data_reader reader = {on_content_wanted};
    if (count < 5 || count > 6 || !PyBytes_Check(args[1]) || !PyBytes_Check(args[2]) || !PyBytes_Check(args[4])
        || (count == 6 && !PyList_Check(args[5])))
        return PyErr_Format(PyExc_TypeError, "respond takes a number, bytes, bytes, a truth value, bytes and a list");
    int last = PyObject_IsTrue(args[3]);
    Stream *stream = last < 0 ? NULL : find(self, args[0]);
    if (stream == NULL || stream->answered || stream->ended)
        return PyErr_Occurred() ? NULL : PyLong_FromLong(-1);
    Fields fields;
    Py_ssize_t head_size = read_response_head(&fields, args[1], count == 6 ? args[5] : NULL);
    if (head_size < 0 || (self->server->refusing && clear_alt_svc(&fields)))
        return NULL;
    if ((stream->answered = !is_interim(&fields)))
        check_http(self, nghttp3_conn_submit_response(self->http, stream->id, fields.all, fields.count, &reader));
    else if (self->memory < INTERIM_MEMORY)
        check_http(self, nghttp3_conn_submit_info(self->http, stream->id, fields.all, fields.count));
    free_fields(&fields);
    wake(self);
    if (self->over || !stream->answered)
        return PyLong_FromLong(-self->over);
    allow_streams(self); /* now this needs no packet of its own */
    return queue(self, stream, args[1], (size_t)head_size) ? NULL : send_content(self, stream, args[2], last, args[4]);
}

static PyObject *Connection_send(Connection *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 4 || !PyBytes_Check(args[1]) || !PyBytes_Check(args[3]))
        return PyErr_Format(PyExc_TypeError, "send takes a number, bytes, a truth value and bytes");
    int last = PyObject_IsTrue(args[2]);
    Stream *stream = last < 0 ? NULL : find(self, args[0]);
    if (stream == NULL || !stream->answered || stream->ended)
        return PyErr_Occurred() ? NULL : PyLong_FromLong(-1);
    return send_content(self, stream, args[1], last, args[3]);
}

static PyObject *Connection_reset(Connection *self, PyObject *args) {
    PyObject *number;
    long code;
    Stream *stream = PyArg_ParseTuple(args, "Ol", &number, &code) ? find(self, number) : NULL;
    if (stream == NULL)
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
    if (http3_code(code) == NGHTTP3_H3_INTERNAL_ERROR && stream->answered && !stream->ended) {
        stream->failing = stream->ended = 1;
        settle(self, stream);
    } else {
        reset_stream(self, stream, http3_code(code));
    }
    drop_body(self, stream);
    wake(self);
    Py_RETURN_NONE;
}

static PyObject *Connection_stop_upload(Connection *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (stream == NULL)
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_True);
    if (!stream->finished || stream->acked < stream->written)
        Py_RETURN_FALSE;
    check_quic(self, ngtcp2_conn_shutdown_stream_read(self->quic, 0, stream->id, NGHTTP3_H3_NO_ERROR));
    wake(self);
    Py_RETURN_TRUE;
}

/* ---- clients that read slowly */

static PyObject *Connection_queued(Connection *self, PyObject *number) {
    Stream *stream = find(self, number);
    return PyErr_Occurred() ? NULL : PyLong_FromSize_t(stream == NULL ? 0 : stream->queued);
}

/* `stream` is NULL for a new one. */
static uint64_t credit_of(Connection *self, const Stream *stream) {
    uint64_t own = stream != NULL ? ngtcp2_conn_get_max_stream_data_left(self->quic, stream->id)
                                  : ngtcp2_conn_get_remote_transport_params(self->quic)->initial_max_stream_data_bidi_local;
    uint64_t shared = ngtcp2_conn_get_max_data_left(self->quic);
    return Py_MIN(own, shared);
}

static PyObject *Connection_credit(Connection *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (PyErr_Occurred())
        return NULL;
    int closed = self->over || (stream == NULL && PyObject_IsTrue(number));
    return PyLong_FromUnsignedLongLong(closed ? 0 : credit_of(self, stream));
}

/* Appends `entry`, and takes over its reference. After an error, `*list` is NULL. */
static void collect(PyObject **list, PyObject *entry) {
    if (entry == NULL || PyList_Append(*list, entry))
        Py_CLEAR(*list);
    Py_XDECREF(entry);
}

static PyObject *Connection_stalled(Connection *self, PyObject *none) {
    PyObject *found = PyList_New(0);
    EACH_STREAM(self, stream) {
        int stalled = stream->kept && !stream->moved;
        if (stalled && self->moved) /* other streams were first; stalled only if this one has no credit */
            stalled = ngtcp2_conn_get_max_stream_data_left(self->quic, stream->id) == 0;
        stream->moved = 0;
        if (stalled && found != NULL)
            collect(&found, PyLong_FromLongLong(number_of(stream)));
    }
    self->moved = 0;
    return found;
}

static PyObject *Connection_waiting(Connection *self, PyObject *none) {
    PyObject *found = PyList_New(0);
    EACH_STREAM(self, stream) {
        if (stream->kept && found != NULL)
            collect(&found, Py_BuildValue("(iKL)", credit_of(self, stream) > 0, (unsigned long long)stream->moved_at,
                                          number_of(stream)));
    }
    return found;
}

static PyObject *Connection_counts(Connection *self, PyObject *none) {
    PyObject *counts = Py_BuildValue("(LLLLLL)", self->idle, self->resets, self->provoked, self->requests,
                                     self->responses, self->parts);
    self->idle = self->resets = self->provoked = self->requests = self->responses = self->parts = 0;
    return counts;
}

/* ---- the end */

static PyObject *Connection_announce_end(Connection *self, PyObject *none) {
    if (!self->over && !self->announced) {
        self->announced = 1;
        check_http(self, nghttp3_conn_submit_shutdown_notice(self->http));
        wake(self);
    }
    Py_RETURN_NONE;
}

static PyObject *Connection_end(Connection *self, PyObject *none) {
    if (!self->over && !self->ending) {
        self->announced = self->ending = 1; /* a later GOAWAY must not name a higher stream */
        check_http(self, nghttp3_conn_shutdown(self->http));
        wake(self);
    }
    Py_RETURN_NONE;
}

static PyObject *Connection_close(Connection *self, PyObject *args) {
    long code;
    if (!PyArg_ParseTuple(args, "l", &code))
        return NULL;
    end_with(self, http3_code(code), "", 0);
    Py_RETURN_NONE;
}

static void Connection_dealloc(Connection *self) {
    Py_XDECREF(self->ids);
    Py_XDECREF(self->events);
    Py_XDECREF(self->server_name);
    Py_TYPE(self)->tp_free(self);
}

/* ---- attributes */

static PyObject *address_tuple(const Address *address) {
    char text[INET6_ADDRSTRLEN];
    if (address->any.sa_family == AF_INET)
        return Py_BuildValue("(si)", inet_ntop(AF_INET, &address->v4.sin_addr, text, sizeof text), ntohs(address->v4.sin_port));
    return Py_BuildValue("(si)", inet_ntop(AF_INET6, &address->v6.sin6_addr, text, sizeof text), ntohs(address->v6.sin6_port));
}

static PyObject *Connection_peer(Connection *self, void *none) { return address_tuple(&self->ends.remote); }
static PyObject *Connection_local(Connection *self, void *none) { return address_tuple(&self->ends.local); }
static PyObject *Connection_in_head(Connection *self, void *none) { return PyBool_FromLong(self->heads > 0); }
static PyObject *Connection_open_streams(Connection *self, void *none) { return PyLong_FromLongLong(self->highest - self->closed); }
static PyObject *Connection_unread(Connection *self, void *none) { return PyLong_FromSize_t(unread); }
static PyObject *Connection_unacknowledged(Connection *self, void *none) { return PyLong_FromSize_t(unacknowledged(self)); }

#define METHOD(name, kind) {#name, (PyCFunction)(void (*)(void))Connection_##name, kind, NULL}
#define COMPUTED(name) {#name, (getter)Connection_##name, NULL, NULL, NULL}
#define MEMBER(name, type) {#name, type, offsetof(Connection, name), READONLY, NULL}
static PyTypeObject ConnectionType = {
    PyVarObject_HEAD_INIT(NULL, 0).tp_name = "balancer.transport.quic._quic.Connection",
    .tp_basicsize = sizeof(Connection),
    .tp_dealloc = (destructor)Connection_dealloc,
    .tp_methods = (PyMethodDef[]){
        METHOD(limit_heads, METH_VARARGS), METHOD(take, METH_O), METHOD(has_body, METH_O), METHOD(trailers, METH_O),
        METHOD(respond, METH_FASTCALL), METHOD(send, METH_FASTCALL), METHOD(reset, METH_VARARGS), METHOD(queued, METH_O),
        METHOD(credit, METH_O), METHOD(stalled, METH_NOARGS), METHOD(waiting, METH_NOARGS), METHOD(counts, METH_NOARGS),
        METHOD(stop_upload, METH_O),
        METHOD(announce_end, METH_NOARGS), METHOD(end, METH_NOARGS), METHOD(close, METH_VARARGS), {0}},
    .tp_getset = (PyGetSetDef[]){
        COMPUTED(peer), COMPUTED(local), COMPUTED(in_head), COMPUTED(unread), COMPUTED(unacknowledged),
        COMPUTED(open_streams), {0}},
    .tp_members = (PyMemberDef[]){
        MEMBER(server_name, T_OBJECT), MEMBER(cipher, T_STRING), MEMBER(resumed, T_BOOL), MEMBER(completed, T_LONGLONG),
        MEMBER(last, T_LONGLONG), MEMBER(idle, T_LONGLONG), MEMBER(fault, T_INT), MEMBER(over, T_BOOL),
        MEMBER(discarded, T_PYSSIZET), {"unsent", T_PYSSIZET, offsetof(Connection, queued), READONLY, NULL}, {0}},
};
#undef METHOD
#undef COMPUTED
#undef MEMBER
