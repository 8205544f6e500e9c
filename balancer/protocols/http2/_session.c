/* The server's side of an HTTP/2 connection. libnghttp2 reads and writes the frames. This extension translates between
 * its streams and heads in the form of HTTP/1.1, so that the rest of the balancer needs only one form.
 *
 * session.py describes the interface. This file has the methods of `Session`, and each header file beside
 * it has one part:
 *
 *     _nghttp2.h          the functions of libnghttp2
 *     _arena.h            the memory of libnghttp2, which shrinks while a session is idle
 *     _frame_order.h      whether a client may still send a frame on its stream
 *     _priorities.h       the order of responses
 *     _request_head.h     heads of requests, as text of HTTP/1.1
 *     _fields.h           heads of responses, from text of HTTP/1.1
 *     _session_state.h    the state of a session and its streams
 *     _upload_credit.h    how much a client may upload before a backend takes it
 *     _callbacks.h        what libnghttp2 calls
 *
 * A `Session` does no I/O. It takes received bytes, and returns bytes to send. Every method accepts the numbers of
 * streams that are already closed.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <string.h>
#include <structmember.h>

#include "_nghttp2.h"
#include "_arena.h"
#include "_frame_order.h"
#include "_priorities.h"
#include "_request_head.h"
#include "_fields.h"
#include "_session_state.h"
#include "_upload_credit.h"
#include "_callbacks.h"

#define FRAMES 2000         /* frames that one `feed` reads, which takes about a millisecond */
#define AT_ONCE 5000        /* frames without content and fields over a limit in one `feed`; useful clients send fewer */
#define IGNORED 2048        /* bytes of ignored frames that count as one frame without content */
#define ACKS 100            /* answers to PING and SETTINGS that may wait until the client reads */
#define WAITING 1000        /* frames without content that may wait until the client reads */
#define SENT_HEAD (1 << 20) /* bytes of a response head; the limit for heads of backends is lower */

/* Returns the stream with a number that Python gave, or NULL if it is closed or was not reported. If `number` is not an
 * integer, this sets an exception. */
static Stream *find(Session *self, PyObject *number) {
    int overflow;
    long id = PyLong_AsLongAndOverflow(number, &overflow);
    Stream *stream = id < 1 || id > INT32_MAX || self->broken ? NULL : stream_of(self, (int32_t)id);
    return stream == NULL || !stream->reported ? NULL : stream;
}

/* Adds `bytes`, without the first `at`, to the content of a response. */
static int queue(Session *self, Stream *stream, PyObject *bytes, size_t at) {
    size_t size = (size_t)PyBytes_GET_SIZE(bytes) - at;
    if (size == 0)
        return 0;
    Chunk *chunk = PyMem_Malloc(sizeof(Chunk));
    if (chunk == NULL) {
        PyErr_NoMemory();
        return -1;
    }
    *chunk = (Chunk){.bytes = Py_NewRef(bytes), .at = at};
    if (stream->last != NULL)
        stream->last->next = chunk;
    else
        stream->first = chunk;
    stream->last = chunk;
    if (stream->queued == 0) {
        stream->moved = 1;
        stream->moved_at = progress;
    }
    stream->queued += size;
    self->queued += size;
    unread += (size_t)PyBytes_GET_SIZE(bytes);
    return 0;
}

/* Whether a function of libnghttp2 ran out of memory. All other errors mean that the stream is already closed. */
static int failed(int result) {
    if (!checked(result))
        return 0;
    if (!PyErr_Occurred())
        PyErr_NoMemory();
    return 1;
}

static nghttp2_option *new_options(int lenient) {
    nghttp2_option *options;
    if (nghttp2.option_new(&options))
        return NULL;
    nghttp2.option_set_no_auto_window_update(options, 1);
    nghttp2.option_set_no_closed_streams(options, 1);
    nghttp2.option_set_no_http_messaging(options, lenient);
    nghttp2.option_set_max_outbound_ack(options, ACKS);
    nghttp2.option_set_max_send_header_block_length(options, SENT_HEAD);
    if (nghttp2.option_set_no_rfc9113_leading_and_trailing_ws_validation != NULL) /* `on_header` removes the spaces */
        nghttp2.option_set_no_rfc9113_leading_and_trailing_ws_validation(options, 1);
    if (nghttp2.option_set_stream_reset_rate_limit != NULL) /* misuse.py judges resets */
        nghttp2.option_set_stream_reset_rate_limit(options, UINT64_MAX / 2, 0);
    if (nghttp2.option_set_max_continuations != NULL) /* libnghttp2 counts a split frame once per read */
        nghttp2.option_set_max_continuations(options, 10 * CONTINUATIONS);
    if (nghttp2.session_change_extpri_stream_priority != NULL)
        nghttp2.option_set_user_recv_extension_type(options, FRAME_PRIORITY_UPDATE);
    return options;
}

/* Creates the session of libnghttp2, and queues its first frames. */
static int start(Session *self, const nghttp2_settings_entry *settings, size_t count, int32_t connection_credit,
                 int lenient) {
    nghttp2_session_callbacks *callbacks = new_callbacks();
    nghttp2_option *options = callbacks == NULL ? NULL : new_options(lenient);
    nghttp2_mem allocator = open_arena(&self->arena); /* libnghttp2 copies it */
    int result = options == NULL
                     ? ERR_NOMEM
                     : nghttp2.session_server_new3(&self->session, callbacks, self, options, &allocator);
    self->arena.filling = 0;
    if (result)
        self->session = NULL; /* libnghttp2 has freed it */
    if (options != NULL)
        nghttp2.option_del(options);
    if (callbacks != NULL)
        nghttp2.session_callbacks_del(callbacks);
    if (result == 0)
        result = nghttp2.submit_settings(engine(self), FLAG_NONE, settings, count);
    if (result == 0)
        result = nghttp2.session_set_local_window_size(engine(self), FLAG_NONE, 0, connection_credit);
    return result;
}

static PyObject *Session_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(names)) {
    unsigned int streams, stream_credit, connection_credit, head_bytes;
    int header_count, lenient = 0;
    if (!PyArg_ParseTuple(args, "IIIIi|p", &streams, &stream_credit, &connection_credit, &head_bytes, &header_count,
                          &lenient))
        return NULL;
    if (nghttp2.version == NULL)
        return PyErr_Format(PyExc_RuntimeError, "libnghttp2 is not loaded");
    Session *self = (Session *)type->tp_alloc(type, 0);
    if (self == NULL)
        return NULL;
    self->stream_credit = stream_credit;
    self->connection_credit = connection_credit;
    self->head_bytes = head_bytes;
    self->header_count = header_count;
    self->order = FIRST_FRAME;
    nghttp2_settings_entry settings[] = {
        {SETTING_MAX_CONCURRENT_STREAMS, streams},
        {SETTING_INITIAL_WINDOW_SIZE, stream_credit},
        {SETTING_MAX_HEADER_LIST_SIZE, head_bytes},
        {SETTING_NO_RFC7540_PRIORITIES, 1},
    };
    size_t count = nghttp2.session_change_extpri_stream_priority == NULL ? 3 : 4;
    int result = start(self, settings, count, (int32_t)connection_credit, lenient);
    if (result == 0)
        return (PyObject *)self;
    if (!failed(result))
        PyErr_Format(PyExc_ValueError, "libnghttp2 refuses the settings: %s", nghttp2.strerror(result));
    Py_DECREF(self);
    return NULL;
}

static PyObject *Session_limit_heads(Session *self, PyObject *args) {
    unsigned int head_bytes;
    if (!PyArg_ParseTuple(args, "Ii", &head_bytes, &self->header_count))
        return NULL;
    self->head_bytes = head_bytes;
    Py_RETURN_NONE;
}

static void Session_dealloc(Session *self) {
    PyTypeObject *type = Py_TYPE(self);
    if (self->session != NULL)
        nghttp2.session_del(engine(self));
    close_arena(&self->arena);
    while (self->streams != NULL)
        free_stream(self, self->streams);
    all_more -= self->counted;
    free_head(self);
    Py_XDECREF(self->late);
    Py_XDECREF(self->rest);
    type->tp_free((PyObject *)self);
    Py_DECREF(type);
}

/* Raises ConnectionError with the code of the error (session.py explains it), unless an exception is already set. */
static PyObject *give_up(Session *self, ssize_t result) {
    self->broken = 1;
    if (result == ERR_NOMEM && !PyErr_Occurred())
        PyErr_NoMemory();
    if (PyErr_Occurred()) {
        self->session = NULL; /* the session may refer to freed memory, which `session_del` would free again */
        return NULL;
    }
    if (self->fault == 0)
        self->fault = result == ERR_FLOODED || result == ERR_TOO_MANY_CONTINUATIONS ? CODE_ENHANCE_YOUR_CALM
                                                                                    : CODE_PROTOCOL_ERROR;
    PyObject *code = PyLong_FromLong(self->fault);
    if (code != NULL)
        PyErr_SetObject(PyExc_ConnectionError, code);
    Py_XDECREF(code);
    return NULL;
}

/* Gives libnghttp2 the first frames of `data`, and keeps the rest for the next call. */
static PyObject *read_frames(Session *self, PyObject *data) {
    const char *bytes = PyBytes_AS_STRING(data);
    Py_ssize_t size = PyBytes_GET_SIZE(data);
    if ((self->events = PyList_New(0)) == NULL)
        return NULL;
    self->feeds++;
    self->noticed = 0;
    self->most_idle = self->idle + AT_ONCE;
    int code;
    size_t allowed = before_fault(&self->order, (const uint8_t *)bytes, (size_t)size, FRAMES, &code);
    ssize_t result = nghttp2.session_mem_recv(engine(self), (const uint8_t *)bytes, allowed);
    /* Only a part of a frame has arrived, or only frames that are ignored, such as the rest of a refused upload.
     * Parts of a head are also counted apart, because only a timeout limits them. */
    if (!self->noticed) {
        self->idle += 1 + (int)(allowed / IGNORED);
        self->head_parts += is_within_head(&self->order);
    }
    PyObject *events = self->events;
    self->events = NULL;
    if (result >= 0 && code)
        result = fault(self, code);
    else if (result >= 0 && allowed < (size_t)size
             && (self->rest = PyBytes_FromStringAndSize(bytes + allowed, size - (Py_ssize_t)allowed)) == NULL)
        result = ERR_CALLBACK_FAILURE;
    if (result >= 0 && refill_connection(self)) /* libnghttp2 may have dropped content of closed streams */
        result = ERR_CALLBACK_FAILURE;
    if (result >= 0 && nghttp2.session_get_outbound_queue_size(engine(self)) > WAITING)
        result = ERR_FLOODED;
    if (result >= 0)
        return events;
    Py_DECREF(events);
    return give_up(self, result);
}

static PyObject *Session_feed(Session *self, PyObject *data) {
    if (!PyBytes_Check(data))
        return PyErr_Format(PyExc_TypeError, "feed takes bytes");
    if (self->broken)
        return give_up(self, ERR_CALLBACK_FAILURE);
    if (self->events != NULL || self->out != NULL)
        return PyErr_Format(PyExc_RuntimeError, "the session is in use");
    if (self->rest == NULL)
        return read_frames(self, data);
    PyObject *all = self->rest;
    self->rest = NULL;
    PyBytes_Concat(&all, data);
    PyObject *events = all == NULL ? NULL : read_frames(self, all);
    Py_XDECREF(all);
    return events;
}

static PyObject *Session_take_late(Session *self, PyObject *Py_UNUSED(none)) {
    PyObject *late = self->late;
    self->late = NULL;
    return late == NULL ? PyList_New(0) : late;
}

static PyObject *Session_take(Session *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (stream == NULL) /* report an incomplete body, because the client did not send all of it */
        return PyErr_Occurred() ? NULL : Py_BuildValue("(y#O)", "", (Py_ssize_t)0, Py_False);
    PyObject *body = stream->body, *result;
    size_t size = stream->body_size;
    stream->noted = 0;
    stream->body = NULL;
    if (body == NULL)
        body = PyBytes_FromStringAndSize(NULL, 0);
    else if (size != (size_t)PyBytes_GET_SIZE(body))
        _PyBytes_Resize(&body, (Py_ssize_t)size);
    if (size)
        adapt_credit(self, stream, size);
    if (failed(give_credit(self, stream)))
        Py_CLEAR(body);
    if (body == NULL || (result = PyTuple_New(2)) == NULL) {
        Py_XDECREF(body);
        return NULL;
    }
    PyTuple_SET_ITEM(result, 0, body);
    PyTuple_SET_ITEM(result, 1, PyBool_FromLong(stream->complete));
    return result;
}

static PyObject *Session_has_body(Session *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (stream == NULL)
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
    stream->noted = stream->body_size || stream->complete;
    if (!stream->noted)
        return Py_NewRef(Py_None);
    return PyBool_FromLong(stream->body_size || stream->trailers != NULL);
}

static PyObject *Session_trailers(Session *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (PyErr_Occurred())
        return NULL;
    return stream == NULL || stream->trailers == NULL ? PyBytes_FromStringAndSize(NULL, 0) : Py_NewRef(stream->trailers);
}

/* Python needs no more of the request. The client gets credit for other streams. */
static int drop_request(Session *self, Stream *stream) {
    Py_CLEAR(stream->body);
    return failed(give_credit(self, stream)) ? -1 : 0;
}

/* Ends the content of a response. `trailers` are lines, or b"". */
static int finish(Session *self, Stream *stream, PyObject *trailers) {
    if (PyBytes_GET_SIZE(trailers)) {
        Fields fields;
        if (read_fields(&fields, PyBytes_AS_STRING(trailers), 0, (size_t)PyBytes_GET_SIZE(trailers), 0, NULL))
            return -1;
        if (fields.count)
            stream->ending = Py_NewRef(trailers);
        free_fields(&fields);
    }
    stream->ended = 1;
    return drop_request(self, stream);
}

/* Sends a 1xx response, or drops it if many frames wait already, because the client does not read. */
static int send_interim(Session *self, Stream *stream, const Fields *fields) {
    if (nghttp2.session_get_outbound_queue_size(engine(self)) > WAITING / 2)
        return 0;
    stream->unsent_heads++;
    return nghttp2.submit_headers(engine(self), FLAG_NONE, stream->id, NULL, fields->all, fields->count, NULL);
}

/* Sends the head of a response, and whatever is queued after it. */
static int send_response(Session *self, Stream *stream, const Fields *fields) {
    nghttp2_data_provider content = {{.ptr = stream}, on_read};
    int empty = stream->ended && stream->queued == 0 && stream->ending == NULL && !self->holding;
    stream->answered = 1;
    stream->unsent_heads++;
    return nghttp2.submit_response(engine(self), stream->id, fields->all, fields->count, empty ? NULL : &content);
}

static PyObject *Session_respond(Session *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 5 || count > 6 || !PyBytes_Check(args[1]) || !PyBytes_Check(args[2]) || !PyBytes_Check(args[4])
        || (count == 6 && !PyList_Check(args[5])))
        return PyErr_Format(PyExc_TypeError, "respond takes a number, bytes, bytes, a truth value, bytes and a list");
    Stream *stream = find(self, args[0]);
    int last = PyErr_Occurred() ? -1 : PyObject_IsTrue(args[3]);
    if (last < 0)
        return NULL;
    if (stream == NULL || stream->answered || stream->ended)
        return PyLong_FromLong(-1);
    Fields fields;
    Py_ssize_t head_size = read_response_head(&fields, args[1], count == 6 ? args[5] : NULL);
    if (head_size < 0)
        return NULL;
    int result = ERR_CALLBACK_FAILURE;
    if (is_interim(&fields))
        result = send_interim(self, stream, &fields);
    else if (!queue(self, stream, args[1], (size_t)head_size) && !queue(self, stream, args[2], 0)
             && !(last && finish(self, stream, args[4])))
        result = send_response(self, stream, &fields);
    free_fields(&fields);
    return failed(result) ? NULL : PyLong_FromSize_t(stream->queued);
}

static PyObject *Session_send(Session *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 4 || !PyBytes_Check(args[1]) || !PyBytes_Check(args[3]))
        return PyErr_Format(PyExc_TypeError, "send takes a number, bytes, a truth value and bytes");
    Stream *stream = find(self, args[0]);
    int last = PyErr_Occurred() ? -1 : PyObject_IsTrue(args[2]);
    if (last < 0)
        return NULL;
    if (stream == NULL || !stream->answered || stream->ended)
        return PyLong_FromLong(-1);
    if (queue(self, stream, args[1], 0) || (last && finish(self, stream, args[3])))
        return NULL;
    if (stream->waiting && (stream->queued || stream->ended)) {
        stream->waiting = 0;
        if (failed(nghttp2.session_resume_data(engine(self), stream->id)))
            return NULL;
    }
    return PyLong_FromSize_t(stream->queued);
}

static PyObject *Session_queued(Session *self, PyObject *number) {
    Stream *stream = find(self, number);
    return PyErr_Occurred() ? NULL : PyLong_FromSize_t(stream == NULL ? 0 : stream->queued);
}

/* Returns how many bytes of a response the client allows now. For stream 0, this is the credit of a new stream. */
static PyObject *Session_credit(Session *self, PyObject *number) {
    long id = PyLong_AsLong(number);
    if (PyErr_Occurred())
        return NULL;
    if (self->broken)
        return PyLong_FromLong(0);
    long own = id ? nghttp2.session_get_stream_remote_window_size(engine(self), (int32_t)id)
                  : (long)nghttp2.session_get_remote_settings(engine(self), SETTING_INITIAL_WINDOW_SIZE);
    long shared = nghttp2.session_get_remote_window_size(engine(self));
    long least = own < shared ? own : shared;
    return PyLong_FromLong(least < 0 ? 0 : least);
}

static PyObject *Session_reset(Session *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2)
        return PyErr_Format(PyExc_TypeError, "reset takes two numbers");
    Stream *stream = find(self, args[0]);
    unsigned long code = PyErr_Occurred() ? 0 : PyLong_AsUnsignedLong(args[1]);
    if (PyErr_Occurred())
        return NULL;
    if (stream != NULL) {
        stream->ended = 1; /* Python expects no event for it */
        stream->failing = 0;
        drop_content(self, stream);
        if (drop_request(self, stream)
            || failed(nghttp2.submit_rst_stream(engine(self), FLAG_NONE, stream->id, (uint32_t)code)))
            return NULL;
    }
    Py_RETURN_NONE;
}

static PyObject *Session_break_off(Session *self, PyObject *number) {
    Stream *stream = find(self, number);
    if (stream == NULL || stream->ended)
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
    stream->failing = stream->ended = 1;
    if (drop_request(self, stream) || failed(reset_if_drained(self, stream)))
        return NULL;
    Py_RETURN_NONE;
}

/* Returns the streams whose client took no data since the last call, although data was ready. Streams that only wait
 * behind other streams are left out. */
static PyObject *Session_stalled(Session *self, PyObject *Py_UNUSED(none)) {
    PyObject *found = PyList_New(0);
    for (Stream *stream = self->broken ? NULL : self->streams; found != NULL && stream != NULL; stream = stream->after) {
        int stalled = stream->queued && !stream->moved;
        if (stalled && self->moved) /* other streams were first; stalled only if this one has no credit */
            stalled = nghttp2.session_get_stream_remote_window_size(engine(self), stream->id) <= 0;
        stream->moved = 0;
        PyObject *number = stalled ? PyLong_FromLong(stream->id) : NULL;
        if (stalled && (number == NULL || PyList_Append(found, number)))
            Py_CLEAR(found);
        Py_XDECREF(number);
    }
    self->moved = 0;
    return found;
}

static PyObject *Session_waiting(Session *self, PyObject *Py_UNUSED(none)) {
    PyObject *found = PyList_New(0);
    int open = !self->broken && nghttp2.session_get_remote_window_size(engine(self)) > 0;
    for (Stream *stream = self->broken ? NULL : self->streams; found != NULL && stream != NULL; stream = stream->after) {
        if (stream->first == NULL)
            continue;
        int credit = open && nghttp2.session_get_stream_remote_window_size(engine(self), stream->id) > 0;
        PyObject *entry = Py_BuildValue("(iKi)", credit, (unsigned long long)stream->moved_at, (int)stream->id);
        if (entry == NULL || PyList_Append(found, entry))
            Py_CLEAR(found);
        Py_XDECREF(entry);
    }
    return found;
}

static PyObject *Session_counts(Session *self, PyObject *Py_UNUSED(none)) {
    PyObject *counts = Py_BuildValue("(iiiiiii)", self->idle, self->resets, self->provoked, self->requests,
                                     self->responses, self->parts, self->head_parts);
    self->idle = self->resets = self->provoked = self->requests = self->responses = self->parts = self->head_parts = 0;
    return counts;
}

static PyObject *Session_pull(Session *self, PyObject *most) {
    size_t limit = PyLong_AsSize_t(most);
    if (PyErr_Occurred())
        return NULL;
    if (self->events != NULL || self->out != NULL)
        return PyErr_Format(PyExc_RuntimeError, "the session is in use");
    if (self->broken || !(self->announcing || nghttp2.session_want_write(engine(self))))
        return PyBytes_FromStringAndSize(NULL, 0);
    self->most = limit;
    size_t guess = (self->queued < limit ? self->queued : limit) + 256; /* small enough for Python's fast allocator */
    if ((self->out = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)guess)) == NULL)
        return NULL;
    self->out_size = 0;
    int result = nghttp2.session_send(engine(self));
    if (result >= 0 && self->announcing) { /* libnghttp2 would send GOAWAY before the ends of responses */
        self->announcing = 0;
        if ((result = nghttp2.submit_shutdown_notice(engine(self))) >= 0)
            result = nghttp2.session_send(engine(self));
    }
    PyObject *out = self->out;
    self->out = NULL;
    if (result < 0) {
        Py_XDECREF(out);
        return give_up(self, result);
    }
    _PyBytes_Resize(&out, (Py_ssize_t)self->out_size);
    return out;
}

/* Lets responses end again. */
static int release_ends(Session *self) {
    for (Stream *stream = self->holding && !self->broken ? self->streams : NULL; stream != NULL; stream = stream->after)
        if (stream->waiting && stream->ended) {
            stream->waiting = 0;
            if (failed(nghttp2.session_resume_data(engine(self), stream->id)))
                return -1;
        }
    self->holding = 0;
    return 0;
}

static PyObject *Session_hold_ends(Session *self, PyObject *hold) {
    int holding = PyObject_IsTrue(hold);
    if (holding < 0 || (!holding && release_ends(self)))
        return NULL;
    for (Stream *stream = holding && !self->holding ? self->streams : NULL; stream != NULL; stream = stream->after)
        stream->may_end = stream->ended; /* the client may still have to take its content */
    self->holding = (char)holding;
    Py_RETURN_NONE;
}

static PyObject *Session_ping(Session *self, PyObject *Py_UNUSED(none)) {
    self->pinging = !self->broken;
    if (self->pinging && failed(nghttp2.submit_ping(engine(self), FLAG_NONE, NULL)))
        return NULL;
    Py_RETURN_NONE;
}

static PyObject *Session_announce_end(Session *self, PyObject *Py_UNUSED(none)) {
    self->announcing = !self->broken;
    return release_ends(self) ? NULL : Py_NewRef(Py_None);
}

static PyObject *Session_end(Session *self, PyObject *args) {
    unsigned int code;
    int last = -1;
    if (!PyArg_ParseTuple(args, "I|i", &code, &last))
        return NULL;
    if (!self->broken) {
        if (last < 0)
            last = nghttp2.session_get_last_proc_stream_id(engine(self));
        self->announcing = 0; /* the second GOAWAY must not name a higher stream than the first */
        if (release_ends(self) || failed(nghttp2.submit_goaway(engine(self), FLAG_NONE, last, code, NULL, 0)))
            return NULL;
        self->refusing = 1;
    }
    Py_RETURN_NONE;
}

static PyObject *Session_over(Session *self, void *Py_UNUSED(closure)) {
    return PyBool_FromLong(
        self->broken || (!nghttp2.session_want_read(engine(self)) && !nghttp2.session_want_write(engine(self))));
}

static PyObject *Session_pending(Session *self, void *Py_UNUSED(closure)) {
    return PyBool_FromLong(self->broken || self->late != NULL || self->queued || self->announcing
                           || nghttp2.session_want_write(engine(self))
                           || !nghttp2.session_want_read(engine(self)));
}

static PyObject *Session_compact_idle(PyObject *Py_UNUSED(type), PyObject *args) {
    unsigned int age, most;
    if (!PyArg_ParseTuple(args, "II", &age, &most))
        return NULL;
    compact_idle(age, most);
    return PyBool_FromLong(free_count < mapped_count);
}

static PyMethodDef methods[] = {
    {"compact_idle", Session_compact_idle, METH_VARARGS | METH_STATIC, NULL},
    {"limit_heads", (PyCFunction)Session_limit_heads, METH_VARARGS, NULL},
    {"feed", (PyCFunction)Session_feed, METH_O, NULL},
    {"take_late", (PyCFunction)Session_take_late, METH_NOARGS, NULL},
    {"take", (PyCFunction)Session_take, METH_O, NULL},
    {"has_body", (PyCFunction)Session_has_body, METH_O, NULL},
    {"trailers", (PyCFunction)Session_trailers, METH_O, NULL},
    {"respond", (PyCFunction)(void (*)(void))Session_respond, METH_FASTCALL, NULL},
    {"send", (PyCFunction)(void (*)(void))Session_send, METH_FASTCALL, NULL},
    {"queued", (PyCFunction)Session_queued, METH_O, NULL},
    {"credit", (PyCFunction)Session_credit, METH_O, NULL},
    {"reset", (PyCFunction)(void (*)(void))Session_reset, METH_FASTCALL, NULL},
    {"break_off", (PyCFunction)Session_break_off, METH_O, NULL},
    {"stalled", (PyCFunction)Session_stalled, METH_NOARGS, NULL},
    {"waiting", (PyCFunction)Session_waiting, METH_NOARGS, NULL},
    {"counts", (PyCFunction)Session_counts, METH_NOARGS, NULL},
    {"pull", (PyCFunction)Session_pull, METH_O, NULL},
    {"hold_ends", (PyCFunction)Session_hold_ends, METH_O, NULL},
    {"ping", (PyCFunction)Session_ping, METH_NOARGS, NULL},
    {"announce_end", (PyCFunction)Session_announce_end, METH_NOARGS, NULL},
    {"end", (PyCFunction)Session_end, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyObject *Session_unread(Session *Py_UNUSED(self), void *Py_UNUSED(closure)) {
    return PyLong_FromSize_t(unread);
}

static PyObject *Session_holds(Session *self, void *Py_UNUSED(closure)) {
    for (Stream *stream = self->holding ? self->streams : NULL; stream != NULL; stream = stream->after)
        if (stream->waiting && stream->ended)
            Py_RETURN_TRUE;
    Py_RETURN_FALSE;
}

static PyObject *Session_behind(Session *self, void *Py_UNUSED(closure)) { return PyBool_FromLong(self->rest != NULL); }

static PyObject *Session_in_head(Session *self, void *Py_UNUSED(closure)) {
    return PyBool_FromLong(is_within_head(&self->order));
}

static PyGetSetDef computed[] = {
    {"behind", (getter)Session_behind, NULL, NULL, NULL},
    {"holds", (getter)Session_holds, NULL, NULL, NULL},
    {"in_head", (getter)Session_in_head, NULL, NULL, NULL},
    {"over", (getter)Session_over, NULL, NULL, NULL},
    {"pending", (getter)Session_pending, NULL, NULL, NULL},
    {"unread", (getter)Session_unread, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PyMemberDef members[] = {
    {"late", T_OBJECT, offsetof(Session, late), READONLY, NULL}, /* None if it is NULL */
    {"last", T_INT, offsetof(Session, last), READONLY, NULL},
    {"fault", T_INT, offsetof(Session, fault), READONLY, NULL},
    {"pinging", T_BOOL, offsetof(Session, pinging), READONLY, NULL},
    {"discarded", T_PYSSIZET, offsetof(Session, discarded), READONLY, NULL},
    {"completed", T_PYSSIZET, offsetof(Session, completed), READONLY, NULL},
    {"unsent", T_PYSSIZET, offsetof(Session, queued), READONLY, NULL},
    {"idle", T_INT, offsetof(Session, idle), READONLY, NULL},
    {"heads", T_UINT, offsetof(Session, heads), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyType_Slot type_slots[] = {
    {Py_tp_new, Session_new},   {Py_tp_dealloc, Session_dealloc}, {Py_tp_methods, methods},
    {Py_tp_members, members}, {Py_tp_getset, computed},         {0, NULL},
};

static PyType_Spec type_spec = {
    .name = "balancer.protocols.http2._session.Session",
    .basicsize = sizeof(Session),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = type_slots,
};

/* ---- the module */

static PyMethodDef functions[] = {{"load", load, METH_O, NULL}, {NULL, NULL, 0, NULL}};

static int execute(PyObject *module) {
    PyObject *type = PyType_FromSpec(&type_spec);
    if (type == NULL)
        return -1;
    int result = PyModule_AddObjectRef(module, "Session", type);
    Py_DECREF(type);
    return result;
}

static PyModuleDef_Slot slots[] = {
    {Py_mod_exec, execute},
    {0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_session", NULL, 0, functions, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__session(void) { return PyModuleDef_Init(&definition); }
