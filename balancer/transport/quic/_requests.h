/* What nghttp3 calls while it reads a request. `data` is the connection, and `own` the stream. */
#define FIELD_OVERHEAD 32 /* bytes that count for each field in addition to its name and value (RFC 9114 4.2.2) */
#define OVERSIZE 16       /* a head of more than so many times the limit ends the connection */
#define ALL_HEADS 64      /* the same for all incomplete heads together: a page of 100 requests with 40 KB of cookies */
#define SHOWN 1000        /* a TOO_LARGE event has at most this many bytes of the path */

/* Reports that a stream has something to take, unless Python knows that already. */
static void note(Connection *self, Stream *stream) {
    if (!stream->noted && !stream->ended) {
        stream->noted = 1;
        report(self, DATA, number_of(stream), Py_NewRef(Py_None));
    }
}

static int on_begin_fields(nghttp3_conn *http, int64_t id, void *data, void *own) {
    Connection *self = data;
    Stream *stream = *slot_of(self, id);
    check_http(self, nghttp3_conn_set_stream_user_data(http, id, stream));
    if ((stream->head = new_head()) == NULL)
        python_failed(self);
    else
        self->heads++;
    return http_result(self);
}

/* nghttp3 drops fields with control characters, but version 1.8 does not check values of one byte. */
static int breaks_line(nghttp3_vec value) { return value.len == 1 && (value.base[0] < ' ' || value.base[0] == 127); }

static int on_field(nghttp3_conn *http, int64_t id, int32_t token, nghttp3_rcbuf *name_buffer,
                    nghttp3_rcbuf *value_buffer, uint8_t flags, void *data, void *own) {
    Connection *self = data;
    Head *head = ((Stream *)own)->head;
    nghttp3_vec name = nghttp3_rcbuf_get_buf(name_buffer), value = nghttp3_rcbuf_get_buf(value_buffer);
    size_t size = name.len + value.len + FIELD_OVERHEAD, limit = (size_t)self->limits.head_bytes;
    head->counted += size;
    self->head_bytes += size;
    if (head->counted > OVERSIZE * limit || self->head_bytes > ALL_HEADS * limit)
        overloaded(self);
    if (head->too_large || breaks_line(value))
        return http_result(self);
    head->too_large = head->counted > limit;
    int failed = 0;
    if (name.base[0] == ':')
        failed = keep_pseudo(head, name.base, name.len, value.base, head->too_large ? Py_MIN(value.len, SHOWN) : value.len);
    else if (!head->too_large)
        failed = keep_field(head, name.base, name.len, value.base, value.len, self->limits.header_count);
    if (failed)
        python_failed(self);
    return http_result(self);
}

static int on_head(nghttp3_conn *http, int64_t id, int complete, void *data, void *own) {
    Connection *self = data;
    Stream *stream = own;
    Head *head = stream->head;
    /* Without priorities, responses take turns. Otherwise one long download would block all others. */
    if (head->priority.inc && !self->reprioritizes)
        check_http(self, nghttp3_conn_set_server_stream_priority_versioned(http, id, NGHTTP3_PRI_V1, &head->priority));
    if (report(self, head->too_large ? TOO_LARGE : REQUEST, number_of(stream), head_text(head, complete)) == 0) {
        stream->reported = stream->noted = 1;
        stream->batch = self->batch;
        stream->place = PyList_GET_SIZE(self->events) - 1;
        self->last = Py_MAX(self->last, number_of(stream));
        self->requests += !head->too_large;
    }
    drop_head(self, stream);
    return http_result(self);
}

static int on_trailers(nghttp3_conn *http, int64_t id, int complete, void *data, void *own) {
    Connection *self = data;
    Stream *stream = own;
    const Text *lines = &stream->head->lines;
    if (stream->head->too_large) {
        note_malformed(self, stream);
        reset_stream(self, stream, NGHTTP3_H3_EXCESSIVE_LOAD);
    } else {
        Py_XSETREF(stream->trailers, PyBytes_FromStringAndSize(lines->text, (Py_ssize_t)lines->size));
        if (stream->trailers == NULL)
            python_failed(self);
    }
    drop_head(self, stream);
    return http_result(self);
}

static int on_content(nghttp3_conn *http, int64_t id, const uint8_t *content, size_t size, void *data, void *own) {
    Connection *self = data;
    Stream *stream = own;
    if (append(&stream->body, content, size)) {
        python_failed(self);
    } else {
        uploads += size;
        self->held += size;
        note(self, stream);
    }
    return http_result(self);
}

static int on_request_end(nghttp3_conn *http, int64_t id, void *data, void *own) {
    Stream *stream = own;
    stream->complete = 1;
    note(data, stream);
    return http_result(data);
}

/* nghttp3 refuses a request: it is malformed, or came after the last GOAWAY. */
static int on_refused(nghttp3_conn *http, int64_t id, uint64_t code, void *data, void *own) {
    Stream *stream = *slot_of(data, id);
    if (code != NGHTTP3_H3_REQUEST_REJECTED)
        note_malformed(data, stream);
    reset_stream(data, stream, code);
    return http_result(data);
}

/* Drops the rest of an upload after its response. RFC 9114 section 4.1 allows STOP_SENDING instead. But Chromium reads a
 * response only after its last write, and that frame leaves its pending write unfinished for ever.
 *
 * nghttp3 must not see the rest: libcurl ends it short of its Content-Length, which would end the connection. */
static void discard_request(Connection *self, Stream *stream, size_t size) {
    drop_head(self, stream); /* trailer fields may have begun */
    self->discarded += size;
    refill_stream(self, stream, size);
}

static void read_request(Connection *self, Stream *stream, const uint8_t *bytes, size_t size, int last) {
    ptrdiff_t framing = nghttp3_conn_read_stream(self->http, stream->id, bytes, size, last);
    if (framing == NGHTTP3_ERR_MALFORMED_HTTP_MESSAGING || framing == NGHTTP3_ERR_MALFORMED_HTTP_HEADER)
        note_malformed(self, stream);
    if (check_http(self, framing) == 0)
        refill_stream(self, stream, (size_t)framing);
}
