/* The state of a server, its connections and their streams, and the events that they report.
 *
 * Invariant: callbacks and the methods of `Connection` never free a connection. They only mark it as `over`, and the
 * server releases it when no library is running. The Python object can outlive that.
 */
enum { REQUEST, TOO_LARGE, MALFORMED, DATA, CLOSED, SENT, MOVED, GONE }; /* as in session.py and server.py */
enum { NO_ERROR = 0, PROTOCOL_ERROR = 1, REFUSED_STREAM = 7, CANCEL = 8, ENHANCE_YOUR_CALM = 11,
       HTTP_1_1_REQUIRED = 13 }; /* Python uses the codes of HTTP/2 */
enum { ID_BYTES = 16, PREFIX_BYTES = 4, SECRET_BYTES = 32, TICKET_KEY_BYTES = 64, BUCKETS = 64 };

/* A part of a response's body. The client has the bytes before `acked`. */
typedef struct Chunk {
    struct Chunk *next;
    PyObject *bytes;
    size_t acked;
} Chunk;

/* A stream that the client has opened. It lives until ngtcp2 closes it. */
typedef struct Stream {
    struct Stream *next; /* in its bucket */
    int64_t id;
    /* The request. */
    Head *head;         /* the head or the trailer fields while they arrive, or NULL */
    Text body;          /* what Python has not taken yet */
    PyObject *trailers; /* or NULL */
    uint64_t batch;     /* the list of events with the request; `place` is its index there */
    Py_ssize_t place;
    char reported; /* Python knows the stream */
    char noted;    /* Python knows that there is something to take */
    char complete; /* the client has sent everything */
    /* The response. */
    Chunk *first, *unoffered, *last;
    size_t kept;             /* bytes of content that the client has not acknowledged */
    size_t queued;           /* of these, the bytes that were not sent */
    size_t offered;          /* of these, the bytes that nghttp3 has */
    uint64_t written, acked; /* bytes of the stream, with heads and framing */
    uint64_t moved_at;       /* `progress` when the client last took content */
    char moved;              /* it did so since the last call of `stalled` */
    char answered;           /* the head was submitted */
    char ended;              /* Python sends nothing more, and expects no event */
    char has_trailers;
    char lone_end; /* nghttp3 got the end without content */
    char withheld; /* nghttp3 does not know of the last acknowledged byte */
    char finished; /* the end was sent */
    char failing;  /* a reset follows when the client has the content */
    char shut;     /* the stream was reset */
    /* A unidirectional stream has only these. */
    enum { UNTYPED, CONTROL, OTHER } type;
    Text partial; /* the beginning of its type, or of a control frame */
} Stream;

typedef struct { /* see server.py */
    int max_streams, head_bytes, header_count;
    double handshake_seconds, idle_seconds;
    int retry_above, max_handshakes, handshakes_per_address;
} Limits;

typedef struct {
    PyObject_HEAD
    PyObject *choose; /* NULL after `close` */
    PyObject *by_id;  /* a dictionary of connections by each of their ids */
    PyObject *news;   /* a list of the connections that have events */
    Timers timers;    /* has every connection, and owns a reference to it */
    Link ready;       /* connections that may have something to send */
    Link proved;      /* open handshakes that began with a valid Retry token */
    Limits limits;
    uint8_t prefix[PREFIX_BYTES], secret[SECRET_BYTES], ticket_key[TICKET_KEY_BYTES];
    char accepting, refusing, busy;
    uint64_t now, handshakes;
    uint64_t accepted, failed_handshakes, timed_out_handshakes, dropped_handshakes, retries, version_negotiations,
        stateless_resets, migrations;
    Udp udp;
} Server;

typedef struct {
    PyObject_HEAD
    Server *server; /* NULL after the release, like the next three */
    ngtcp2_conn *quic;
    nghttp3_conn *http; /* NULL during the handshake */
    gnutls_session_t tls;
    ngtcp2_crypto_conn_ref reference;
    ngtcp2_mem allocator;
    size_t memory; /* bytes that ngtcp2 and nghttp3 hold */
    Limits limits;
    Timer timer;
    Link ready, proved;
    Ends ends;
    PyObject *ids; /* the set of its keys in `by_id` */
    PyObject *certificates, *server_name;
    const char *cipher;
    char resumed, established;
    char reprioritizes; /* the client has sent PRIORITY_UPDATE */
    /* Events. */
    PyObject *events; /* or NULL */
    uint64_t batch;   /* how often Python has fetched them */
    size_t told;      /* `queued` at the last SENT */
    char starved;     /* nghttp3 has just asked a stream that had no content */
    char watched;     /* Python may wait for SENT, even if all content leaves at once */
    char has_sent;    /* `events` has a SENT */
    /* Streams. The numbers concern only those of requests. */
    Stream *buckets[BUCKETS];
    long long allowed, highest, last, closed;
    size_t heads;      /* heads that have begun, and are not complete */
    size_t head_bytes; /* their bytes so far */
    size_t held;       /* bytes of requests that Python has not taken */
    size_t discarded;  /* bytes of requests that came after their responses */
    size_t owed;       /* credit that the client has used, and not got back */
    size_t kept, queued;
    char moved;
    long long completed, idle, resets, provoked, requests, responses, parts; /* see `misuse.Counts` */
    /* The end. */
    char announced, ending, over;
    uint64_t close_at;
    ngtcp2_ccerr error; /* for the client, unless `silent` */
    char silent;
    const char *reason; /* for GONE */
    int fault;
} Connection;

/* What all connections of this process hold. */
static size_t unread;     /* bytes of responses; a chunk counts until the client has acknowledged all of it */
static size_t uploads;    /* bytes of requests that Python has not taken */
static uint64_t progress; /* how often clients took content */

#define EACH_STREAM(self, stream) \
    for (int bucket = 0; bucket < BUCKETS; bucket++) \
        for (Stream *stream = (self)->buckets[bucket]; stream != NULL; stream = stream->next)

static int is_request(int64_t id) { return id % 4 == 0; }

static long long number_of(const Stream *stream) { return stream->id / 4 + 1; }

/* Returns the pointer that leads to a stream, or the NULL at the end of its bucket. */
static Stream **slot_of(Connection *self, int64_t id) {
    Stream **slot = &self->buckets[id / 4 % BUCKETS];
    while (*slot != NULL && (*slot)->id != id)
        slot = &(*slot)->next;
    return slot;
}

static void wake(Connection *self) { join_ring(&self->server->ready, &self->ready); }

/* ---- Ends of a connection. The first reason counts. Functions that return a number return -1 after an error. */

static int end_with(Connection *self, uint64_t code, const char *reason, int fault) {
    if (!self->over) {
        self->over = 1;
        self->error = (ngtcp2_ccerr){.type = NGTCP2_CCERR_TYPE_APPLICATION, .error_code = code};
        self->reason = reason;
        self->fault = fault;
        wake(self);
    }
    return -1;
}

static int overloaded(Connection *self) {
    return end_with(self, NGHTTP3_H3_EXCESSIVE_LOAD, "ERR_H3_EXCESSIVE_LOAD", ENHANCE_YOUR_CALM);
}

/* No caller could handle the exception, and the other connections go on. So it is only logged. */
static int python_failed(Connection *self) {
    PyErr_WriteUnraisable((PyObject *)self);
    return end_with(self, NGHTTP3_H3_INTERNAL_ERROR, "ERR_INTERNAL", 0);
}

static int check_http(Connection *self, ptrdiff_t result) {
    if (result >= 0)
        return 0;
    return end_with(self, nghttp3_err_infer_quic_app_error_code((int)result), nghttp3_strerror((int)result),
                    result == NGHTTP3_ERR_NOMEM ? 0 : PROTOCOL_ERROR);
}

static int check_quic(Connection *self, ptrdiff_t result) {
    if (result >= 0 || self->over)
        return -self->over;
    self->silent = result == NGTCP2_ERR_DRAINING || result == NGTCP2_ERR_IDLE_CLOSE || result == NGTCP2_ERR_DROP_CONN
                   || result == NGTCP2_ERR_HANDSHAKE_TIMEOUT || result == NGTCP2_ERR_RETRY;
    end_with(self, 0, result == NGTCP2_ERR_DRAINING ? "" : ngtcp2_strerror((int)result),
             self->silent || result == NGTCP2_ERR_NOMEM ? 0 : PROTOCOL_ERROR);
    if (result == NGTCP2_ERR_CRYPTO)
        ngtcp2_ccerr_set_tls_alert(&self->error, ngtcp2_conn_get_tls_alert(self->quic), NULL, 0);
    else
        ngtcp2_ccerr_set_liberr(&self->error, (int)result, NULL, 0);
    if (self->established || result == NGTCP2_ERR_RETRY)
        return -1;
    if (result == NGTCP2_ERR_HANDSHAKE_TIMEOUT || result == NGTCP2_ERR_IDLE_CLOSE)
        self->server->timed_out_handshakes++;
    else
        self->server->failed_handshakes++;
    return -1;
}

/* What a callback of each library returns. */
static int quic_result(const Connection *self) { return self->over ? NGTCP2_ERR_CALLBACK_FAILURE : 0; }
static int http_result(const Connection *self) { return self->over ? NGHTTP3_ERR_CALLBACK_FAILURE : 0; }

/* ---- events */

static int join_news(Connection *self) {
    if (self->events != NULL)
        return 0;
    if ((self->events = PyList_New(0)) != NULL && PyList_Append(self->server->news, (PyObject *)self) == 0)
        return 0;
    Py_CLEAR(self->events);
    return python_failed(self);
}

/* Adds an event. Takes over the reference to `value`, which is NULL if creating it failed. */
static int report(Connection *self, int kind, long long number, PyObject *value) {
    PyObject *event = Py_BuildValue("(iLN)", kind, number, value);
    if (event == NULL || (join_news(self) == 0 && PyList_Append(self->events, event)))
        python_failed(self);
    Py_XDECREF(event);
    return -self->over;
}

/* Reports CLOSED or MALFORMED. If Python has not fetched the request yet, this replaces it, so no backend gets it. */
static void report_closed(Connection *self, const Stream *stream, int kind, PyObject *value) {
    if (stream->batch != self->batch) {
        report(self, kind, number_of(stream), value);
        return;
    }
    PyObject *event = Py_BuildValue("(iLN)", kind, number_of(stream), value);
    if (event == NULL || PyList_SetItem(self->events, stream->place, event))
        python_failed(self);
}
