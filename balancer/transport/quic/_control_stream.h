/* Passes a client's unidirectional streams to nghttp3, and its control stream only in whole frames.
 *
 * nghttp3 1.8 aborts the process if its input ends within a PRIORITY_UPDATE frame, right after the stream's id.
 */
enum { CONTROL_FRAME = 16384 }; /* bytes; real frames have a few dozen */
enum { PRIORITY_UPDATE = 0xf0700 };

/* Reads an integer at `*at` (RFC 9000 section 16). Returns whether it is complete. */
static int read_integer(const Text *text, size_t *at, uint64_t *value) {
    if (*at == text->size)
        return 0;
    const uint8_t *bytes = (const uint8_t *)text->text + *at;
    size_t size = (size_t)1 << (bytes[0] >> 6);
    if (size > text->size - *at)
        return 0;
    *value = bytes[0] & 63;
    for (size_t i = 1; i < size; i++)
        *value = *value << 8 | bytes[i];
    *at += size;
    return 1;
}

/* Returns how many bytes of `partial` nghttp3 may read. */
static size_t whole_part(Connection *self, Stream *stream) {
    const Text *text = &stream->partial;
    size_t at = 0;
    uint64_t type, length;
    if (stream->type == UNTYPED) {
        if (!read_integer(text, &at, &type))
            return 0;
        stream->type = type == 0 ? CONTROL : OTHER;
    }
    if (stream->type == OTHER)
        return text->size;
    size_t whole = at;
    while (read_integer(text, &at, &type) && read_integer(text, &at, &length) && length <= text->size - at) {
        whole = at += (size_t)length;
        self->idle++;
        self->reprioritizes |= type == PRIORITY_UPDATE;
    }
    return whole;
}

static int read_unidirectional(Connection *self, Stream *stream, const uint8_t *bytes, size_t size, int last) {
    Text *text = &stream->partial;
    if (append(text, bytes, size))
        return python_failed(self);
    size_t whole = whole_part(self, stream);
    if (text->size - whole > CONTROL_FRAME)
        return overloaded(self);
    if (stream->type == UNTYPED)
        return 0;
    if (check_http(self, nghttp3_conn_read_stream(self->http, stream->id, (uint8_t *)text->text, whole, last)))
        return -1;
    memmove(text->text, text->text + whole, text->size -= whole);
    refill_stream(self, stream, whole);
    return 0;
}
