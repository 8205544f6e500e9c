/* The client's side of an HTTP/2 connection, towards a backend. client_session.py describes the interface.
 *
 * libnghttp2 reads and writes the frames, and checks that responses are well formed. A `Call` collects what arrives on
 * its stream until `events` reports it in one piece. It is freed when libnghttp2 has closed the stream and nothing is
 * left to report. Python knows a call only by its number, and every method accepts the numbers of closed streams.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <string.h>
#include <structmember.h>

#include "_nghttp2.h"
#include "_fields.h"

enum { OPEN = -1, COMPLETE = -2, MALFORMED = -3, TOO_LARGE = -4 }; /* client_session.py has the same numbers */

#define ERR_HEAD_LIMIT (-1) /* libnghttp2 has no such error */
#define INTERIMS 21         /* one more than Python allows, so that it can name the reason */
#define ACKS 1000           /* answers to PING and SETTINGS that may wait until the backend reads */
#define WAITING 10000       /* frames of any kind that may wait; a stream adds a few */
#define SENT_HEAD (1 << 21) /* bytes of a request head; the limit for heads of clients is lower */

typedef struct {
    char *bytes;
    size_t size, room;
} Buffer;

/* A part of a request's body. `at` is the first byte that was not sent. */
typedef struct Chunk {
    struct Chunk *next;
    PyObject *bytes;
    size_t at;
} Chunk;

typedef struct Call {
    struct Call *before, *after; /* in the list of all calls, the newest first */
    struct Call *next_news;      /* in the list of calls with something to report */
    int32_t id;
    char has_news;
    char closed;  /* libnghttp2 has forgotten the stream */
    char dropped; /* Python expects no more events */
    /* The request. */
    Chunk *first, *last;
    size_t queued;
    char ended;       /* no more content follows */
    char waiting;     /* libnghttp2 waits for content */
    PyObject *ending; /* trailer fields to send, or NULL */
    /* The response. */
    char answered; /* the final head has arrived */
    int interims;
    long state; /* OPEN, another state from above, or the code of a reset */
    PyObject *head, *trailers; /* not reported yet, or NULL */
    Buffer content;
} Call;

typedef struct {
    PyObject_HEAD
    nghttp2_session *session;
    Call *calls, *news, *last_news;
    PyObject *interims; /* events that precede those of `news`, or NULL */
    Buffer lines;       /* the head or the trailers that are arriving now */
    char status[3];     /* of that head; zeros for trailers */
    char has_length;
    size_t head_bytes;
    char broken;     /* the session must not be used any more */
    char ready;      /* the backend has sent its settings */
    long goaway;     /* the code of the backend's last GOAWAY, or -1 */
    long fault;      /* the code of the backend's error that ends the connection, or 0 */
    long max_streams;
    unsigned int head_limit; /* bytes of a request head, counted as in RFC 9113 section 6.5.2 */
    int32_t refill_step;
    int32_t sent; /* the last stream whose head has left; heads leave in the order of their numbers */
} Client;

static int append(Buffer *buffer, const void *bytes, size_t size) {
    if (size == 0)
        return 0;
    if (buffer->size + size > buffer->room) {
        size_t room = buffer->size + size > 2 * buffer->room ? buffer->size + size : 2 * buffer->room;
        char *larger = PyMem_Realloc(buffer->bytes, room);
        if (larger == NULL) {
            PyErr_NoMemory();
            return -1;
        }
        buffer->bytes = larger;
        buffer->room = room;
    }
    memcpy(buffer->bytes + buffer->size, bytes, size);
    buffer->size += size;
    return 0;
}

static void clear(Buffer *buffer) {
    PyMem_Free(buffer->bytes);
    *buffer = (Buffer){0};
}

/* ---- calls */

static void drop_chunk(Call *call) {
    Chunk *chunk = call->first;
    if ((call->first = chunk->next) == NULL)
        call->last = NULL;
    Py_DECREF(chunk->bytes);
    PyMem_Free(chunk);
}

static void drop_request(Call *call) {
    while (call->first != NULL)
        drop_chunk(call);
    call->queued = 0;
    Py_CLEAR(call->ending);
}

static void drop_response(Call *call) {
    Py_CLEAR(call->head);
    Py_CLEAR(call->trailers);
    clear(&call->content);
}

static void free_call(Client *self, Call *call) {
    drop_request(call);
    drop_response(call);
    if (call->before != NULL)
        call->before->after = call->after;
    else
        self->calls = call->after;
    if (call->after != NULL)
        call->after->before = call->before;
    PyMem_Free(call);
}

/* Returns the call of an open stream, or NULL. libnghttp2 knows a stream only when it has sent the head. */
static Call *call_of(Client *self, int32_t id) {
    Call *call = nghttp2.session_get_stream_user_data(self->session, id);
    if (id <= self->sent)
        return call;
    for (Call *newer = self->calls; call == NULL && newer != NULL && newer->id >= id; newer = newer->after)
        if (newer->id == id && !newer->closed)
            call = newer;
    return call;
}

/* Returns the call of a stream whose response Python still expects, or NULL. */
static Call *expected(Client *self, int32_t id) {
    Call *call = id ? nghttp2.session_get_stream_user_data(self->session, id) : NULL;
    return call == NULL || call->dropped || call->state != OPEN ? NULL : call;
}

static void note_news(Client *self, Call *call) {
    if (call->has_news)
        return;
    call->has_news = 1;
    call->next_news = NULL;
    if (self->news == NULL)
        self->news = call;
    else
        self->last_news->next_news = call;
    self->last_news = call;
}

static void end_call(Client *self, Call *call, long state) {
    call->state = state;
    note_news(self, call);
}

/* ---- what libnghttp2 calls */

static int on_begin_headers(nghttp2_session *Py_UNUSED(session), const nghttp2_frame *Py_UNUSED(frame), void *data) {
    Client *self = data;
    self->lines.size = 0;
    self->has_length = self->status[0] = 0;
    return 0;
}

static int on_header(nghttp2_session *Py_UNUSED(session), const nghttp2_frame *frame, const uint8_t *name,
                     size_t name_size, const uint8_t *value, size_t size, uint8_t Py_UNUSED(flags), void *data) {
    Client *self = data;
    Call *call = expected(self, frame->hd.stream_id);
    if (call == NULL)
        return 0;
    if (name_size && name[0] == ':') { /* libnghttp2 allows only `:status`, as the first field */
        if (size != 3 || call->answered) {
            end_call(self, call, MALFORMED);
            return ERR_TEMPORAL_CALLBACK_FAILURE;
        }
        memcpy(self->status, value, 3);
        const char *reason = memcmp(value, "200", 3) ? " \r\n" : " OK\r\n"; /* Python adds the other reasons */
        int failed = append(&self->lines, "HTTP/1.1 ", 9) || append(&self->lines, value, 3)
                     || append(&self->lines, reason, strlen(reason));
        return failed ? ERR_CALLBACK_FAILURE : 0;
    }
    if (self->lines.size + name_size + size + 4 > self->head_bytes) {
        end_call(self, call, TOO_LARGE);
        return ERR_TEMPORAL_CALLBACK_FAILURE; /* libnghttp2 resets the stream */
    }
    self->has_length |= name_size == 14 && memcmp(name, "content-length", 14) == 0;
    int failed = append(&self->lines, name, name_size) || append(&self->lines, ": ", 2)
                 || append(&self->lines, value, size) || append(&self->lines, "\r\n", 2);
    return failed ? ERR_CALLBACK_FAILURE : 0;
}

/* Whether a field would be valid without the spaces at the edges of its value. */
static int is_only_padded(const nghttp2_nv *field) {
    for (size_t at = 0; at < field->valuelen; at++)
        if ((field->value[at] < ' ' && field->value[at] != '\t') || field->value[at] == 0x7f)
            return 0;
    for (size_t at = 0; at < field->namelen; at++)
        if (!field->name[at] || !strchr("abcdefghijklmnopqrstuvwxyz0123456789!#$%&'*+-.^_`|~", field->name[at]))
            return 0;
    return field->namelen && !is_of_connection(field);
}

/* HTTP/2 forbids spaces at the edges of a value, but real servers send them, and gRPC does not escape them. */
static int on_invalid_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name,
                             size_t name_size, const uint8_t *value, size_t size, uint8_t flags, void *data) {
    nghttp2_nv field = {.name = (uint8_t *)name, .value = (uint8_t *)value, .namelen = name_size, .valuelen = size};
    if (is_only_padded(&field)) {
        if (IS_NAMED(&field, "content-length")) /* libnghttp2 would not hold the body to it */
            return 0;
        for (; size && (value[0] == ' ' || value[0] == '\t'); size--)
            value++;
        while (size && (value[size - 1] == ' ' || value[size - 1] == '\t'))
            size--;
        return on_header(session, frame, name, name_size, value, size, flags, data);
    }
    Call *call = expected(data, frame->hd.stream_id);
    if (call != NULL)
        end_call(data, call, MALFORMED);
    return ERR_TEMPORAL_CALLBACK_FAILURE;
}

static int add_interim(Client *self, Call *call, PyObject *head) {
    if (self->interims == NULL && (self->interims = PyList_New(0)) == NULL)
        return -1;
    PyObject *event = Py_BuildValue("(iOyyi)", (int)call->id, head, "", "", OPEN);
    int failed = event == NULL || PyList_Append(self->interims, event);
    Py_XDECREF(event);
    return failed;
}

/* A head or the trailers are complete. */
static int take_lines(Client *self, Call *call) {
    const char *status = self->status;
    Buffer *lines = &self->lines;
    if (call->answered) {
        Py_XSETREF(call->trailers, PyBytes_FromStringAndSize(lines->bytes, (Py_ssize_t)lines->size));
        return call->trailers == NULL;
    }
    if (!status[0] || (status[0] == '1' && ++call->interims > INTERIMS)) {
        end_call(self, call, MALFORMED);
        return 0;
    }
    int has_body = status[0] != '1' && memcmp(status, "204", 3) && memcmp(status, "205", 3) && memcmp(status, "304", 3);
    const char *end = has_body && !self->has_length ? "transfer-encoding: chunked\r\n\r\n" : "\r\n";
    PyObject *head = append(lines, end, strlen(end)) ? NULL : PyBytes_FromStringAndSize(lines->bytes, (Py_ssize_t)lines->size);
    if (head == NULL)
        return -1;
    if (status[0] == '1') {
        int failed = add_interim(self, call, head);
        Py_DECREF(head);
        return failed;
    }
    call->answered = 1;
    call->head = head;
    note_news(self, call);
    return 0;
}

static int on_frame_received(nghttp2_session *session, const nghttp2_frame *frame, void *data) {
    Client *self = data;
    uint8_t type = frame->hd.type;
    if (type == FRAME_SETTINGS && !(frame->hd.flags & FLAG_ACK)) {
        self->ready = 1;
        self->max_streams = (long)nghttp2.session_get_remote_settings(session, SETTING_MAX_CONCURRENT_STREAMS);
        self->head_limit = nghttp2.session_get_remote_settings(session, SETTING_MAX_HEADER_LIST_SIZE);
    } else if (type == FRAME_GOAWAY) {
        self->goaway = (long)frame->goaway_code;
    }
    Call *call = expected(self, frame->hd.stream_id);
    if (call == NULL)
        return 0;
    if (type == FRAME_HEADERS && take_lines(self, call))
        return ERR_CALLBACK_FAILURE;
    if (type == FRAME_RST_STREAM)
        end_call(self, call, (long)frame->error_code);
    else if ((type == FRAME_HEADERS || type == FRAME_DATA) && (frame->hd.flags & FLAG_END_STREAM) && call->state == OPEN)
        end_call(self, call, call->answered ? COMPLETE : MALFORMED);
    return 0;
}

/* The connection gets its credit back at once, so that one slow client cannot stall the others. */
static int on_data(nghttp2_session *session, uint8_t Py_UNUSED(flags), int32_t id, const uint8_t *bytes, size_t size,
                   void *data) {
    if (nghttp2.session_consume_connection(session, size))
        return ERR_CALLBACK_FAILURE;
    Call *call = expected(data, id);
    if (call == NULL)
        return 0;
    if (!call->answered) {
        end_call(data, call, MALFORMED);
        return 0;
    }
    note_news(data, call);
    return append(&call->content, bytes, size) ? ERR_CALLBACK_FAILURE : 0;
}

static int on_frame_sent(nghttp2_session *Py_UNUSED(session), const nghttp2_frame *frame, void *data) {
    Client *self = data;
    if (frame->hd.type == FRAME_HEADERS && frame->hd.stream_id > self->sent)
        self->sent = frame->hd.stream_id;
    else if (frame->hd.type == FRAME_GOAWAY && !self->fault)
        self->fault = (long)frame->goaway_code;
    return 0;
}

/* A stream that the backend has neither ended nor reset was refused by a GOAWAY, or reset by libnghttp2. */
static int on_close(nghttp2_session *Py_UNUSED(session), int32_t id, uint32_t code, void *data) {
    Client *self = data;
    Call *call = call_of(self, id);
    if (call == NULL)
        return 0;
    call->closed = 1;
    drop_request(call);
    if (!call->dropped && call->state == OPEN)
        end_call(self, call, code == CODE_REFUSED_STREAM ? CODE_REFUSED_STREAM : MALFORMED);
    if (!call->has_news)
        free_call(self, call);
    return 0;
}

static ssize_t on_read(nghttp2_session *session, int32_t id, uint8_t *to, size_t room, uint32_t *flags,
                       nghttp2_data_source *source, void *Py_UNUSED(data)) {
    Call *call = source->ptr;
    if (call->dropped || (call->queued == 0 && !call->ended)) {
        call->waiting = 1;
        return ERR_DEFERRED;
    }
    size_t size = call->queued < room ? call->queued : room;
    call->queued -= size;
    for (size_t missing = size; missing;) {
        Chunk *chunk = call->first;
        size_t left = (size_t)PyBytes_GET_SIZE(chunk->bytes) - chunk->at, part = left < missing ? left : missing;
        memcpy(to + (size - missing), PyBytes_AS_STRING(chunk->bytes) + chunk->at, part);
        missing -= part;
        chunk->at += part;
        if (part == left)
            drop_chunk(call);
    }
    if (call->queued || !call->ended)
        return (ssize_t)size;
    *flags |= DATA_FLAG_EOF;
    if (call->ending != NULL) {
        Fields fields; /* `add_content` has checked these fields, so only a lack of memory can fail */
        if (read_fields(&fields, PyBytes_AS_STRING(call->ending), 0, (size_t)PyBytes_GET_SIZE(call->ending), 0, NULL))
            return ERR_CALLBACK_FAILURE;
        *flags |= DATA_FLAG_NO_END_STREAM;
        int result = nghttp2.submit_trailer(session, id, fields.all, fields.count);
        free_fields(&fields);
        if (result)
            return ERR_CALLBACK_FAILURE;
    }
    return (ssize_t)size;
}

/* ---- the methods of ClientSession */

static int start(Client *self, uint32_t stream_window, int32_t connection_window) {
    nghttp2_session_callbacks *callbacks;
    nghttp2_option *options;
    if (nghttp2.session_callbacks_new(&callbacks))
        return ERR_NOMEM;
    nghttp2.session_callbacks_set_on_begin_headers_callback(callbacks, on_begin_headers);
    nghttp2.session_callbacks_set_on_header_callback(callbacks, on_header);
    nghttp2.session_callbacks_set_on_invalid_header_callback(callbacks, on_invalid_header);
    nghttp2.session_callbacks_set_on_frame_recv_callback(callbacks, on_frame_received);
    nghttp2.session_callbacks_set_on_frame_send_callback(callbacks, on_frame_sent);
    nghttp2.session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
    nghttp2.session_callbacks_set_on_stream_close_callback(callbacks, on_close);
    int result = nghttp2.option_new(&options);
    if (result == 0) {
        nghttp2.option_set_no_auto_window_update(options, 1);
        nghttp2.option_set_max_outbound_ack(options, ACKS);
        nghttp2.option_set_max_send_header_block_length(options, SENT_HEAD);
        if (nghttp2.option_set_max_continuations != NULL) /* libnghttp2 counts a split frame once per read */
            nghttp2.option_set_max_continuations(options, 100);
        result = nghttp2.session_client_new3(&self->session, callbacks, self, options, NULL);
        nghttp2.option_del(options);
    }
    nghttp2.session_callbacks_del(callbacks);
    nghttp2_settings_entry settings[] = {
        {SETTING_ENABLE_PUSH, 0},
        {SETTING_INITIAL_WINDOW_SIZE, stream_window},
        {SETTING_MAX_HEADER_LIST_SIZE, (uint32_t)self->head_bytes},
    };
    if (result == 0)
        result = nghttp2.submit_settings(self->session, FLAG_NONE, settings, 3);
    if (result == 0)
        result = nghttp2.session_set_local_window_size(self->session, FLAG_NONE, 0, connection_window);
    return result;
}

static PyObject *Client_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(names)) {
    unsigned int stream_window, head_bytes;
    int connection_window;
    if (!PyArg_ParseTuple(args, "IiI", &stream_window, &connection_window, &head_bytes))
        return NULL;
    if (nghttp2.version == NULL)
        return PyErr_Format(PyExc_RuntimeError, "libnghttp2 is not loaded");
    Client *self = (Client *)type->tp_alloc(type, 0);
    if (self == NULL)
        return NULL;
    self->head_bytes = head_bytes;
    self->head_limit = UINT32_MAX;
    self->refill_step = (int32_t)(stream_window / 2);
    self->goaway = -1;
    int result = start(self, stream_window, connection_window);
    if (result == 0)
        return (PyObject *)self;
    Py_DECREF(self);
    if (result == ERR_NOMEM)
        return PyErr_NoMemory();
    return PyErr_Format(PyExc_ValueError, "libnghttp2 refuses the settings: %s", nghttp2.strerror(result));
}

static void Client_dealloc(Client *self) {
    PyTypeObject *type = Py_TYPE(self);
    if (self->session != NULL)
        nghttp2.session_del(self->session);
    while (self->calls != NULL)
        free_call(self, self->calls);
    clear(&self->lines);
    Py_XDECREF(self->interims);
    type->tp_free((PyObject *)self);
    Py_DECREF(type);
}

/* Ends the session after an error of libnghttp2. Returns NULL if this raises an exception, and otherwise None. */
static PyObject *give_up(Client *self, ssize_t result) {
    self->broken = 1;
    if (result == ERR_NOMEM && !PyErr_Occurred())
        PyErr_NoMemory();
    if (PyErr_Occurred()) {
        self->session = NULL; /* it may refer to freed memory, which `session_del` would free again */
        return NULL;
    }
    self->fault = result == ERR_FLOODED || result == ERR_TOO_MANY_CONTINUATIONS ? CODE_ENHANCE_YOUR_CALM
                                                                                : CODE_PROTOCOL_ERROR;
    Py_RETURN_NONE;
}

/* Returns None, or raises MemoryError. All other errors mean that the stream is closed. */
static PyObject *done(Client *self, int result) { return result == ERR_NOMEM ? give_up(self, result) : Py_NewRef(Py_None); }

/* Returns the call with a number that Python gave, or NULL. If `number` is not an integer, this sets an exception. */
static Call *find(Client *self, PyObject *number) {
    int overflow;
    long id = PyLong_AsLongAndOverflow(number, &overflow);
    Call *call = id < 1 || id > INT32_MAX || self->broken ? NULL : call_of(self, (int32_t)id);
    return call == NULL || call->dropped ? NULL : call;
}

/* `args` are content, whether it is the last, and trailers. */
static int add_content(Call *call, PyObject *const *args) {
    if (!PyBytes_Check(args[0]) || !PyBool_Check(args[1]) || !PyBytes_Check(args[2])) {
        PyErr_SetString(PyExc_TypeError, "a body needs bytes, a bool and bytes");
        return -1;
    }
    size_t size = (size_t)PyBytes_GET_SIZE(args[0]), trailers = (size_t)PyBytes_GET_SIZE(args[2]);
    if (args[1] == Py_True && trailers) {
        Fields fields;
        if (read_fields(&fields, PyBytes_AS_STRING(args[2]), 0, trailers, 0, NULL))
            return -1;
        if (fields.count)
            Py_XSETREF(call->ending, Py_NewRef(args[2]));
        free_fields(&fields);
    }
    if (size) {
        Chunk *chunk = PyMem_Malloc(sizeof(Chunk));
        if (chunk == NULL) {
            PyErr_NoMemory();
            return -1;
        }
        *chunk = (Chunk){.bytes = Py_NewRef(args[0])};
        *(call->last == NULL ? &call->first : &call->last->next) = chunk;
        call->last = chunk;
        call->queued += size;
    }
    call->ended = args[1] == Py_True;
    return 0;
}

static nghttp2_nv pseudo(const char *name, PyObject *value) {
    return (nghttp2_nv){.name = (uint8_t *)name,
                        .value = (uint8_t *)PyBytes_AS_STRING(value),
                        .namelen = strlen(name),
                        .valuelen = (size_t)PyBytes_GET_SIZE(value)};
}

static size_t list_size(const Fields *fields) {
    size_t size = 0;
    for (size_t at = 0; at < fields->count; at++)
        size += fields->all[at].namelen + fields->all[at].valuelen + 32;
    return size;
}

/* Returns the number of the new stream, ERR_HEAD_LIMIT, or an error of libnghttp2. `args` are as in `request`. */
static int32_t submit(Client *self, Call *call, PyObject *const *args) {
    Fields fields;
    if (read_fields(&fields, PyBytes_AS_STRING(args[3]), 2, (size_t)PyBytes_GET_SIZE(args[3]) - 2, 3, NULL))
        return ERR_CALLBACK_FAILURE;
    nghttp2_nv *all = fields.all;
    all[0] = pseudo(":method", args[0]);
    all[1] = pseudo(":scheme", args[1]);
    all[2] = pseudo(":path", args[2]);
    for (size_t at = 3; at < fields.count; at++)
        if (IS_NAMED(&all[at], "host")) { /* RFC 9113 section 8.3.1 */
            nghttp2_nv host = all[at];
            memmove(all + 4, all + 3, (at - 3) * sizeof *all);
            all[3] = (nghttp2_nv){.name = (uint8_t *)":authority", .value = host.value, .namelen = 10, .valuelen = host.valuelen};
            break;
        }
    nghttp2_data_provider content = {{.ptr = call}, on_read};
    int is_empty = call->ended && call->queued == 0 && call->ending == NULL;
    int32_t id = ERR_HEAD_LIMIT;
    if (list_size(&fields) <= self->head_limit)
        id = nghttp2.submit_request(self->session, NULL, all, fields.count, is_empty ? NULL : &content, call);
    free_fields(&fields);
    return id;
}

static PyObject *Client_request(Client *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 7 || !PyBytes_Check(args[0]) || !PyBytes_Check(args[1]) || !PyBytes_Check(args[2])
        || !PyBytes_Check(args[3]) || PyBytes_GET_SIZE(args[3]) < 2)
        return PyErr_Format(PyExc_TypeError, "request takes a method, a scheme, a target, lines and a body");
    if (self->broken)
        return PyLong_FromLong(0);
    Call *call = PyMem_Calloc(1, sizeof(Call));
    if (call == NULL)
        return PyErr_NoMemory();
    call->state = OPEN;
    if ((call->after = self->calls) != NULL)
        call->after->before = call;
    self->calls = call;
    int32_t id = add_content(call, args + 4) ? ERR_CALLBACK_FAILURE : submit(self, call, args);
    if (id > 0)
        return PyLong_FromLong(call->id = id);
    free_call(self, call);
    if (id == ERR_NOMEM)
        return give_up(self, id);
    return PyErr_Occurred() ? NULL : PyLong_FromLong(id == ERR_HEAD_LIMIT ? -1 : 0);
}

static PyObject *Client_send(Client *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 4)
        return PyErr_Format(PyExc_TypeError, "send takes a number and a body");
    Call *call = find(self, args[0]);
    if (call == NULL || call->ended)
        return PyErr_Occurred() ? NULL : PyLong_FromLong(0);
    if (add_content(call, args + 1))
        return NULL;
    if (call->waiting && (call->queued || call->ended)) {
        call->waiting = 0;
        if (nghttp2.session_resume_data(self->session, call->id) == ERR_NOMEM)
            return give_up(self, ERR_NOMEM);
    }
    return PyLong_FromSize_t(call->queued);
}

static PyObject *Client_queued(Client *self, PyObject *number) {
    Call *call = find(self, number);
    return PyErr_Occurred() ? NULL : PyLong_FromSize_t(call == NULL ? 0 : call->queued);
}

static PyObject *Client_refill(Client *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2)
        return PyErr_Format(PyExc_TypeError, "refill takes two numbers");
    Call *call = find(self, args[0]);
    size_t window = PyErr_Occurred() ? 0 : PyLong_AsSize_t(args[1]);
    if (PyErr_Occurred())
        return NULL;
    if (window > INT32_MAX)
        return PyErr_Format(PyExc_ValueError, "a window has less than 2 GiB");
    int32_t credit = call == NULL ? -1 : nghttp2.session_get_stream_local_window_size(self->session, call->id);
    if (credit < 0)
        return PyLong_FromLong(0);
    int32_t missing = (int32_t)window - credit;
    if (missing <= 0 || missing < self->refill_step)
        return PyLong_FromLong(credit);
    if (nghttp2.submit_window_update(self->session, FLAG_NONE, call->id, missing) == ERR_NOMEM)
        return give_up(self, ERR_NOMEM);
    return PyLong_FromSize_t(window);
}

static PyObject *Client_reset(Client *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2)
        return PyErr_Format(PyExc_TypeError, "reset takes two numbers");
    Call *call = find(self, args[0]);
    unsigned long code = PyErr_Occurred() ? 0 : PyLong_AsUnsignedLong(args[1]);
    if (call == NULL || PyErr_Occurred())
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_False);
    call->dropped = 1;
    drop_request(call);
    drop_response(call);
    if (nghttp2.submit_rst_stream(self->session, FLAG_NONE, call->id, (uint32_t)code) == ERR_NOMEM)
        return give_up(self, ERR_NOMEM);
    Py_RETURN_TRUE;
}

static PyObject *Client_probe(Client *self, PyObject *Py_UNUSED(none)) {
    return done(self, self->broken ? 0 : nghttp2.submit_settings(self->session, FLAG_NONE, NULL, 0));
}

static PyObject *Client_feed(Client *self, PyObject *data) {
    if (!PyBytes_Check(data))
        return PyErr_Format(PyExc_TypeError, "feed takes bytes");
    if (self->broken)
        Py_RETURN_NONE;
    const uint8_t *bytes = (const uint8_t *)PyBytes_AS_STRING(data);
    ssize_t result = nghttp2.session_mem_recv(self->session, bytes, (size_t)PyBytes_GET_SIZE(data));
    if (result >= 0 && nghttp2.session_get_outbound_queue_size(self->session) > WAITING)
        result = ERR_FLOODED;
    return result < 0 ? give_up(self, result) : Py_NewRef(Py_None);
}

static PyObject *event_of(Call *call) {
    PyObject *event = PyTuple_New(5);
    PyObject *parts[] = {
        PyLong_FromLong(call->id),
        call->head != NULL ? Py_NewRef(call->head) : PyBytes_FromStringAndSize(NULL, 0),
        PyBytes_FromStringAndSize(call->content.bytes, (Py_ssize_t)call->content.size),
        call->trailers != NULL ? Py_NewRef(call->trailers) : PyBytes_FromStringAndSize(NULL, 0),
        PyLong_FromLong(call->state),
    };
    int failed = event == NULL;
    for (int at = 0; at < 5; at++) {
        failed |= parts[at] == NULL;
        if (event != NULL)
            PyTuple_SET_ITEM(event, at, parts[at]);
        else
            Py_XDECREF(parts[at]);
    }
    if (failed)
        Py_CLEAR(event);
    return event;
}

static PyObject *Client_events(Client *self, PyObject *Py_UNUSED(none)) {
    PyObject *events = self->interims != NULL ? self->interims : PyList_New(0);
    self->interims = NULL;
    while (events != NULL && self->news != NULL) {
        Call *call = self->news;
        self->news = call->next_news;
        call->has_news = 0;
        if (!call->dropped) {
            PyObject *event = event_of(call);
            if (event == NULL || PyList_Append(events, event))
                Py_CLEAR(events);
            Py_XDECREF(event);
        }
        drop_response(call);
        if (call->closed)
            free_call(self, call);
    }
    return events;
}

static PyObject *Client_pull(Client *self, PyObject *most) {
    size_t limit = PyLong_AsSize_t(most);
    if (PyErr_Occurred())
        return NULL;
    Buffer out = {0};
    ssize_t size = 0;
    const uint8_t *bytes;
    while (!self->broken && out.size < limit && (size = nghttp2.session_mem_send(self->session, &bytes)) > 0)
        if (append(&out, bytes, (size_t)size)) {
            size = ERR_NOMEM;
            break;
        }
    PyObject *result = size < 0 ? give_up(self, size) : Py_NewRef(Py_None);
    if (result != NULL)
        Py_SETREF(result, PyBytes_FromStringAndSize(out.bytes, (Py_ssize_t)out.size));
    clear(&out);
    return result;
}

static PyObject *Client_end(Client *self, PyObject *Py_UNUSED(none)) {
    return done(self, self->broken ? 0 : nghttp2.submit_goaway(self->session, FLAG_NONE, 0, CODE_NO_ERROR, NULL, 0));
}

static PyObject *Client_over(Client *self, void *Py_UNUSED(closure)) {
    return PyBool_FromLong(
        self->broken || (!nghttp2.session_want_read(self->session) && !nghttp2.session_want_write(self->session)));
}

static PyObject *Client_pending(Client *self, void *Py_UNUSED(closure)) {
    return PyBool_FromLong(!self->broken && nghttp2.session_want_write(self->session));
}

static PyObject *Client_credit(Client *self, void *Py_UNUSED(closure)) {
    return PyLong_FromLong(self->broken ? 0 : nghttp2.session_get_remote_window_size(self->session));
}

static PyMethodDef methods[] = {
    {"request", (PyCFunction)(void (*)(void))Client_request, METH_FASTCALL, NULL},
    {"send", (PyCFunction)(void (*)(void))Client_send, METH_FASTCALL, NULL},
    {"queued", (PyCFunction)Client_queued, METH_O, NULL},
    {"refill", (PyCFunction)(void (*)(void))Client_refill, METH_FASTCALL, NULL},
    {"reset", (PyCFunction)(void (*)(void))Client_reset, METH_FASTCALL, NULL},
    {"probe", (PyCFunction)Client_probe, METH_NOARGS, NULL},
    {"feed", (PyCFunction)Client_feed, METH_O, NULL},
    {"events", (PyCFunction)Client_events, METH_NOARGS, NULL},
    {"pull", (PyCFunction)Client_pull, METH_O, NULL},
    {"end", (PyCFunction)Client_end, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyGetSetDef computed[] = {
    {"over", (getter)Client_over, NULL, NULL, NULL},
    {"credit", (getter)Client_credit, NULL, NULL, NULL},
    {"pending", (getter)Client_pending, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PyMemberDef members[] = {
    {"ready", T_BOOL, offsetof(Client, ready), READONLY, NULL},
    {"goaway", T_LONG, offsetof(Client, goaway), READONLY, NULL},
    {"fault", T_LONG, offsetof(Client, fault), READONLY, NULL},
    {"max_streams", T_LONG, offsetof(Client, max_streams), READONLY, NULL},
    {"head_limit", T_UINT, offsetof(Client, head_limit), READONLY, NULL},
    {"sent", T_INT, offsetof(Client, sent), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyType_Slot type_slots[] = {
    {Py_tp_new, Client_new},  {Py_tp_dealloc, Client_dealloc}, {Py_tp_methods, methods},
    {Py_tp_members, members}, {Py_tp_getset, computed},        {0, NULL},
};

static PyType_Spec type_spec = {
    .name = "balancer.protocols.http2._client.ClientSession",
    .basicsize = sizeof(Client),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = type_slots,
};

/* ---- the module */

static PyMethodDef functions[] = {{"load", load, METH_O, NULL}, {NULL, NULL, 0, NULL}};

static int execute(PyObject *module) {
    PyObject *type = PyType_FromSpec(&type_spec);
    if (type == NULL)
        return -1;
    int result = PyModule_AddObjectRef(module, "ClientSession", type);
    Py_DECREF(type);
    return result;
}

static PyModuleDef_Slot slots[] = {
    {Py_mod_exec, execute},
    {0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_client", NULL, 0, functions, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__client(void) { return PyModuleDef_Init(&definition); }
