/* The content of responses. It stays in Python's `bytes` until the client acknowledges it: the libraries only point
 * to it, also for retransmissions.
 */
#define WORTH 1024 /* so many bytes at once count in `parts` */

/* Adds `bytes`, without the first `at`, to the content of a response. Returns -1 with an exception. */
static int queue(Connection *self, Stream *stream, PyObject *bytes, size_t at) {
    size_t size = (size_t)PyBytes_GET_SIZE(bytes) - at;
    if (size == 0)
        return 0;
    Chunk *chunk = PyMem_Malloc(sizeof(Chunk));
    if (chunk == NULL) {
        PyErr_NoMemory();
        return -1;
    }
    *chunk = (Chunk){.bytes = Py_NewRef(bytes), .acked = at};
    if (stream->last != NULL) {
        stream->last->next = chunk;
    } else {
        stream->first = chunk;
        stream->moved = 1;
        stream->moved_at = progress;
    }
    stream->last = chunk;
    if (stream->unoffered == NULL)
        stream->unoffered = chunk;
    stream->kept += size;
    stream->queued += size;
    self->kept += size;
    self->queued += size;
    self->parts += size >= WORTH;
    unread += (size_t)PyBytes_GET_SIZE(bytes);
    return 0;
}

/* Ends the content of a response. `trailers` are lines, or b"". Returns -1 with an exception. */
static int finish(Connection *self, Stream *stream, PyObject *trailers) {
    Fields fields;
    if (read_fields(&fields, PyBytes_AS_STRING(trailers), 0, (size_t)PyBytes_GET_SIZE(trailers), 0, NULL))
        return -1;
    if ((stream->has_trailers = fields.count > 0)) /* nghttp3 sends them after the content */
        check_http(self, nghttp3_conn_submit_trailers(self->http, stream->id, fields.all, fields.count));
    free_fields(&fields);
    stream->ended = 1;
    drop_body(self, stream);
    return 0;
}

static ptrdiff_t on_content_wanted(nghttp3_conn *http, int64_t id, nghttp3_vec *parts, size_t room, uint32_t *flags,
                                   void *data, void *own) {
    Connection *self = data;
    Stream *stream = own;
    size_t count = 0;
    for (Chunk *chunk; count < room && (chunk = stream->unoffered) != NULL; stream->unoffered = chunk->next) {
        size_t size = (size_t)PyBytes_GET_SIZE(chunk->bytes) - chunk->acked;
        parts[count++] = (nghttp3_vec){(uint8_t *)PyBytes_AS_STRING(chunk->bytes) + chunk->acked, size};
        stream->offered += size;
    }
    if (stream->unoffered == NULL && stream->ended && !stream->failing) {
        *flags |= NGHTTP3_DATA_FLAG_EOF | (stream->has_trailers ? NGHTTP3_DATA_FLAG_NO_END_STREAM : 0);
        stream->lone_end = count == 0;
    } else if (count == 0) {
        self->starved = 1;
        return NGHTTP3_ERR_WOULDBLOCK;
    }
    return (ptrdiff_t)count;
}

/* `size` bytes of a stream went into a packet, and `left` bytes that nghttp3 had ready did not. nghttp3 does not tell
 * content from framing, so `queued` can be off by the framing until everything is sent. */
static void note_written(Connection *self, Stream *stream, size_t size, size_t left) {
    size_t content = stream->offered - Py_MIN(stream->offered, left);
    stream->written += size;
    stream->offered -= content;
    stream->queued -= content;
    self->queued -= content;
}

/* Before 1.9, nghttp3 forgets an unsent end when all bytes before it are acknowledged (its commit bf4db54). So it
 * learns of the last byte only when the end is acknowledged, too. Returns how many bytes to tell it. */
static uint64_t note_acked(Stream *stream, uint64_t size) {
    uint64_t untold = size + (uint64_t)stream->withheld;
    stream->acked += size;
    stream->withheld = untold && stream->lone_end && !stream->finished;
    return untold - (uint64_t)stream->withheld;
}

static int on_content_acked(nghttp3_conn *http, int64_t id, uint64_t size, void *data, void *own) {
    Connection *self = data;
    Stream *stream = own;
    stream->moved = self->moved = 1;
    stream->moved_at = ++progress;
    stream->kept -= size;
    self->kept -= size;
    while (size) {
        Chunk *chunk = stream->first;
        size_t left = (size_t)PyBytes_GET_SIZE(chunk->bytes) - chunk->acked, part = Py_MIN(left, size);
        chunk->acked += part;
        size -= part;
        if (part == left)
            drop_chunk(stream);
    }
    return 0;
}

static size_t unacknowledged(const Connection *self) { return self->kept - Py_MIN(self->kept, self->queued); }

static void report_sent(Connection *self) {
    if ((self->watched || self->queued != self->told) && !self->has_sent) {
        self->has_sent = 1;
        report(self, SENT, 0, Py_NewRef(Py_None));
    }
    self->watched = 0;
    self->told = self->queued;
}
