/* The state of a session and its streams, and the events that it reports.
 *
 * A `Stream` lives from the head of its request until libnghttp2 closes it. Python knows a stream only by its number.
 */
enum { REQUEST, TOO_LARGE, MALFORMED, DATA, CLOSED }; /* the kinds of events; session.py has the same numbers */

/* A part of a response's body. `at` is the first byte that was not sent. */
typedef struct Chunk {
    struct Chunk *next;
    PyObject *bytes;
    size_t at;
} Chunk;

typedef struct Stream {
    struct Stream *before, *after; /* in the list of the session's streams */
    int32_t id;
    /* The request. */
    PyObject *body; /* bytes that Python has not taken yet, or NULL; only the first `body_size` are used */
    size_t body_size;
    uint64_t missing;   /* bytes of the body that have not arrived. Not 0 if the request has no Content-Length. */
    size_t credit;      /* bytes that the client may send before Python takes them */
    size_t more;        /* how far `credit`, or content that had to wait, exceeds the usual credit */
    size_t taken;       /* bytes that Python has taken since the last decision about `credit` */
    PyObject *trailers; /* or NULL */
    char reported;      /* Python knows the stream */
    char noted;         /* Python knows that there is something to take */
    unsigned int feed;  /* the `feed` call that reported the request; `place` is the index of that event */
    Py_ssize_t place;
    char leftover;      /* the response is sent, and the client may send only `missing` more bytes */
    char complete;      /* the client has sent everything */
    char malformed;     /* libnghttp2 reset the stream, because the content or the trailer fields are malformed */
    /* The response. */
    Chunk *first, *last;
    size_t queued;    /* bytes in the chunks */
    char answered;    /* the head of the response was submitted */
    char ended;       /* no more content follows */
    char failing;     /* a reset follows when the heads and the content are sent */
    int unsent_heads; /* with those of 1xx responses */
    char may_end;     /* the response was complete before `hold_ends`, so its end is not held back */
    char waiting;     /* libnghttp2 waits for content */
    char moved;       /* the client took content since the last call of `stalled` */
    uint64_t moved_at; /* `progress` when the client last took content */
    PyObject *ending; /* trailer fields to send, or NULL */
} Stream;

typedef struct {
    PyObject_HEAD
    nghttp2_session *session; /* pass it to libnghttp2 only through `engine` */
    Arena arena;
    Stream *streams;
    int last;     /* the highest number of a stream that Python knows */
    int refusing; /* `end` was called, so no more requests are accepted */
    int fault;    /* the error code if an error of the client ends the connection, or 0 */
    int broken;   /* libnghttp2 had an error after which the session must not be used */
    /* Reading. */
    FrameOrder order;
    unsigned int feeds; /* the number of calls of `feed` */
    PyObject *events;   /* the list that `feed` returns, or NULL if `feed` does not run */
    PyObject *late;     /* events outside of `feed`, or NULL */
    PyObject *rest;     /* received frames for the next call of `feed`, or NULL */
    char noticed;       /* `feed` has received something that libnghttp2 does not ignore */
    char padding;       /* no content arrived in this DATA frame yet */
    unsigned int heads; /* the number of heads that have begun */
    Head *head;         /* the head that is arriving now, or NULL */
    size_t wire;        /* bytes of the frames with the latest head */
    int continuations;  /* the number of these frames after the first */
    size_t stream_credit, connection_credit; /* the usual credits, without any extra */
    size_t held;        /* bytes of all requests that Python has not taken */
    size_t more;        /* the extra credit of all streams together */
    size_t counted;     /* the part of this session in `all_more` */
    size_t head_bytes;  /* the limits for heads */
    int header_count;
    Priorities priorities;
    int most_idle; /* if `idle` is larger, the client floods us */
    /* What `counts` returns. */
    int idle;      /* frames without content, and fields over a limit */
    int requests;  /* heads within the limits */
    int resets;    /* streams that the client reset before their response began */
    int provoked;  /* streams that libnghttp2 reset because of an error of the client */
    int responses; /* complete responses */
    int parts;     /* DATA frames that were large, or had all waiting data */
    int head_parts; /* reads among `idle` that only continued a head */
    /* Writing. */
    size_t queued; /* bytes of all responses that wait */
    char moved;    /* the client took content since the last call of `stalled` */
    char pinging;  /* the client has not answered our PING yet */
    size_t discarded; /* bytes of requests that came after their responses */
    Py_ssize_t completed; /* all responses that the client has taken completely */
    PyObject *out; /* bytes to send; only the first `out_size` are used. NULL if `pull` does not run */
    size_t out_size;
    size_t most;   /* `pull` stops when `out` has so many bytes */
    char holding;    /* responses do not end for now */
    char leaving;    /* the client has ended the connection without an error */
    char announcing; /* the next `pull` adds the first GOAWAY */
} Session;

/* What all sessions of this process hold. */
static size_t unread;     /* bytes of responses; a part counts until the client has taken all of it */
static size_t uploads;    /* bytes of requests that Python has not taken */
static size_t all_more;   /* bytes of extra credit that clients have, or can still use */
static uint64_t progress; /* how often clients took content */

/* Returns the session of libnghttp2, with its memory in place. */
static inline nghttp2_session *engine(Session *self) {
    use_arena(&self->arena);
    return self->session;
}

static void free_head(Session *self) {
    if (self->head != NULL)
        release_head(self->head);
    self->head = NULL;
}

static void drop_chunk(Stream *stream) {
    Chunk *chunk = stream->first;
    if ((stream->first = chunk->next) == NULL)
        stream->last = NULL;
    unread -= (size_t)PyBytes_GET_SIZE(chunk->bytes);
    Py_DECREF(chunk->bytes);
    PyMem_Free(chunk);
}

static void drop_content(Session *self, Stream *stream) {
    while (stream->first != NULL)
        drop_chunk(stream);
    self->queued -= stream->queued;
    stream->queued = 0;
}

static void free_stream(Session *self, Stream *stream) {
    drop_content(self, stream);
    uploads -= stream->body_size;
    self->held -= stream->body_size;
    self->more -= stream->more;
    Py_XDECREF(stream->body);
    Py_XDECREF(stream->trailers);
    Py_XDECREF(stream->ending);
    if (stream->before != NULL)
        stream->before->after = stream->after;
    else
        self->streams = stream->after;
    if (stream->after != NULL)
        stream->after->before = stream->before;
    PyMem_Free(stream);
}

static Stream *stream_of(Session *self, int32_t id) {
    return nghttp2.session_get_stream_user_data(engine(self), id);
}

/* Ends the connection from a callback: `feed` raises ConnectionError with `code`. */
static int fault(Session *self, int code) {
    self->fault = code;
    return ERR_CALLBACK_FAILURE;
}

/* Translates the result of a function that was called in a callback. Only a lack of memory is an error there. */
static int checked(int result) {
    if (result == ERR_NOMEM && !PyErr_Occurred())
        PyErr_NoMemory();
    return result == ERR_NOMEM || result == ERR_CALLBACK_FAILURE ? ERR_CALLBACK_FAILURE : 0;
}

/* Returns an event. Takes over the reference to `value`, which is NULL if creating it failed. */
static PyObject *new_event(int kind, int32_t id, PyObject *value) {
    PyObject *event = value == NULL ? NULL : PyTuple_New(3), *number = event == NULL ? NULL : PyLong_FromLong(id);
    if (number == NULL) {
        Py_XDECREF(event);
        Py_XDECREF(value);
        return NULL;
    }
    PyTuple_SET_ITEM(event, 0, PyLong_FromLong(kind)); /* small numbers always exist */
    PyTuple_SET_ITEM(event, 1, number);
    PyTuple_SET_ITEM(event, 2, value);
    return event;
}

/* Adds an event. Takes over the reference to `value`, which is NULL if creating it failed. */
static int report(Session *self, int kind, int32_t id, PyObject *value) {
    PyObject *event = new_event(kind, id, value), *list = self->events;
    if (event == NULL)
        return ERR_CALLBACK_FAILURE;
    if (list == NULL && (list = self->late) == NULL)
        list = self->late = PyList_New(0);
    int failed = list == NULL || PyList_Append(list, event);
    Py_DECREF(event);
    return failed ? ERR_CALLBACK_FAILURE : 0;
}

/* Reports that a stream was closed, or that it is malformed. If the request arrived in the same call of `feed`, this
 * event replaces the request event. So no backend gets the request. */
static int report_closed(Session *self, const Stream *stream, uint32_t code) {
    int kind = stream->malformed ? MALFORMED : CLOSED;
    PyObject *value = stream->malformed ? PyBytes_FromStringAndSize(NULL, 0) : PyLong_FromUnsignedLong(code);
    if (self->events == NULL || stream->feed != self->feeds)
        return report(self, kind, stream->id, value);
    PyObject *event = new_event(kind, stream->id, value);
    return event == NULL || PyList_SetItem(self->events, stream->place, event) ? ERR_CALLBACK_FAILURE : 0;
}

/* Reports that a stream has something to take, unless Python knows that already. */
static int note(Session *self, Stream *stream) {
    if (stream->noted)
        return 0;
    stream->noted = 1;
    return report(self, DATA, stream->id, Py_NewRef(Py_None));
}
