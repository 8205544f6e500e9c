/* How many bytes of their requests clients may send before Python takes them: for each stream, and for all streams of a
 * connection together.
 *
 * New credit reaches a client half a round trip after Python has taken content. So the credit limits how fast distant
 * clients can upload. That is why an upload gets more credit as long as its backend takes everything at once. When
 * content has to wait for the backend, the upload gets only the usual credit again.
 */
#define UPLOADS (32 << 20) /* bytes of uploads that a process may hold before the credit of connections applies */
#define MORE (32 << 20)    /* bytes of extra credit per process; enough for 3 Gbit/s from 80 ms away */
#define SHARE 4            /* an upload gets 1/SHARE of the unused extra credit, so no upload gets all of it */

/* Raises the client's credit to `most` bytes, if at most half of that is left. */
static int refill(Session *self, int32_t id, int32_t open, size_t most) {
    if (open > (int32_t)(most / 2))
        return 0;
    return nghttp2.submit_window_update(engine(self), FLAG_NONE, id, (int32_t)most - open);
}

static int refill_stream(Session *self, const Stream *stream) {
    if (stream->complete)
        return 0;
    int32_t open = nghttp2.session_get_stream_local_window_size(engine(self), stream->id);
    return refill(self, stream->id, open, stream->credit);
}

/* Uploads that wait for their backends must not stop other uploads of their connection. So waiting uploads use up the
 * connection's credit only if the process holds many uploaded bytes. */
static int refill_connection(Session *self) {
    size_t most = self->connection_credit + self->more;
    int32_t held = uploads > UPLOADS ? (int32_t)self->held : 0;
    int result = refill(self, 0, nghttp2.session_get_local_window_size(engine(self)) + held, most);
    /* Credit cannot be taken back, so it counts until the client has used it. */
    int32_t left = nghttp2.session_get_local_window_size(engine(self)) - (int32_t)self->connection_credit;
    size_t counted = left > (int32_t)self->more ? (size_t)left : self->more;
    all_more += counted - self->counted;
    self->counted = counted;
    return result;
}

/* Decides about the credit of an upload when Python takes `size` bytes of it. */
static void adapt_credit(Session *self, Stream *stream, size_t size) {
    size_t usual = self->stream_credit, credit = stream->credit;
    uint64_t missing = stream->complete ? 0 : stream->missing;
    stream->taken += size;
    if (size >= usual && size > credit / 2) { /* too much for one read, so the content has waited */
        credit = usual;
    } else if (credit == usual || stream->taken >= credit) {
        size_t others = all_more - self->counted + self->more - stream->more;
        credit = usual + (others < MORE ? (MORE - others) / SHARE : 0);
        stream->taken = 0;
    }
    if (credit > missing)
        credit = missing > usual ? (size_t)missing : usual;
    /* The content stays in memory until the backend has read it, and the client can still use its old credit. */
    int32_t open = nghttp2.session_get_stream_local_window_size(engine(self), stream->id);
    size_t old = size + (missing && open > 0 ? (size_t)open : 0), more = (old > credit ? old : credit) - usual;
    self->more += more - stream->more;
    stream->more = more;
    stream->credit = credit;
}

/* Python has taken the body of a request, or does not need it. So the client may send as many bytes again. */
static int give_credit(Session *self, Stream *stream) {
    uploads -= stream->body_size;
    self->held -= stream->body_size;
    stream->body_size = 0;
    int result = refill_stream(self, stream);
    return result ? result : refill_connection(self);
}
