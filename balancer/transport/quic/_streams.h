/* The life of a stream: the credit for its upload, its resets, and its end. */
#define UPLOADS (32 << 20) /* bytes of uploads that a process may hold before the credit of connections applies */

/* Uploads that wait for their backends must not stop other uploads of their connection. So they use up the
 * connection's credit only if the process holds many uploaded bytes. */
static void refill_connection(Connection *self) {
    size_t withheld = uploads > UPLOADS ? Py_MIN(self->owed, self->held) : 0;
    ngtcp2_conn_extend_max_offset(self->quic, self->owed - withheld);
    self->owed = withheld;
}

static void refill_stream(Connection *self, const Stream *stream, size_t size) {
    if (size && !stream->complete && !stream->shut)
        check_quic(self, ngtcp2_conn_extend_max_stream_offset(self->quic, stream->id, size));
}

/* Python has taken the body of a request, or does not need it. So the client may send as many bytes again. */
static void drop_body(Connection *self, Stream *stream) {
    size_t size = stream->body.size;
    free(stream->body.text);
    stream->body = (Text){0};
    uploads -= size;
    self->held -= size;
    if (size && !self->over) {
        refill_stream(self, stream, size);
        refill_connection(self);
        wake(self);
    }
}

/* Lets the client open a new stream for each closed one. */
static void allow_streams(Connection *self) {
    long long more = self->closed + self->limits.max_streams - self->allowed;
    self->allowed += more;
    ngtcp2_conn_extend_max_streams_bidi(self->quic, (size_t)more);
    nghttp3_conn_set_max_client_streams_bidi(self->http, (uint64_t)self->allowed);
}

static void drop_head(Connection *self, Stream *stream) {
    if (stream->head == NULL)
        return;
    self->heads--;
    self->head_bytes -= stream->head->counted;
    release_head(stream->head);
    stream->head = NULL;
}

static void drop_chunk(Stream *stream) {
    Chunk *chunk = stream->first;
    if ((stream->first = chunk->next) == NULL)
        stream->last = NULL;
    unread -= (size_t)PyBytes_GET_SIZE(chunk->bytes);
    Py_DECREF(chunk->bytes);
    PyMem_Free(chunk);
}

static void drop_content(Connection *self, Stream *stream) {
    while (stream->first != NULL)
        drop_chunk(stream);
    stream->unoffered = NULL;
    self->kept -= stream->kept;
    self->queued -= stream->queued;
    stream->kept = stream->queued = stream->offered = 0;
}

static void free_stream(Connection *self, Stream *stream) {
    *slot_of(self, stream->id) = stream->next;
    stream->shut = 1;
    drop_head(self, stream);
    drop_body(self, stream);
    drop_content(self, stream);
    free(stream->partial.text);
    Py_XDECREF(stream->trailers);
    PyMem_Free(stream);
}

/* Resets both directions. ngtcp2 discards what is not acknowledged, so the content can go. */
static void reset_stream(Connection *self, Stream *stream, uint64_t code) {
    if (stream->shut || check_quic(self, ngtcp2_conn_shutdown_stream(self->quic, 0, stream->id, code)))
        return;
    stream->shut = stream->ended = 1;
    nghttp3_conn_shutdown_stream_write(self->http, stream->id);
    drop_head(self, stream);
    drop_content(self, stream);
}

/* The client has given up a stream. */
static void note_cancelled(Connection *self, Stream *stream) {
    if (stream->ended && stream->queued == 0)
        return;
    stream->ended = 1;
    self->idle++;
    self->resets += !stream->answered;
    if (stream->reported)
        report_closed(self, stream, CLOSED, PyLong_FromLong(CANCEL));
}

static void note_malformed(Connection *self, Stream *stream) {
    if (stream->ended)
        return;
    stream->ended = 1;
    self->idle++;
    self->provoked++;
    if (stream->reported) {
        report_closed(self, stream, MALFORMED, PyBytes_FromStringAndSize(NULL, 0));
    } else if (stream->head != NULL) {
        stream->head->too_large = 1; /* so the text has only the request line and the host */
        report(self, MALFORMED, number_of(stream), head_text(stream->head, 1));
    }
}

/* Resets a failing stream once the client has its content, because clients drop what arrives after a reset. */
static void settle(Connection *self, Stream *stream) {
    int delivered = !stream->kept && stream->written > 0 && stream->acked >= stream->written;
    if (stream->failing && delivered)
        reset_stream(self, stream, NGHTTP3_H3_INTERNAL_ERROR);
}
