/* The callbacks of libnghttp2: it calls them when it has read or sent a frame, and when it needs content to send.
 *
 * If a callback fails, it has set a Python exception or `fault`, and the calling `Session` method raises the error. */
#define FIELD_OVERHEAD 32  /* bytes that count for each field in addition to its name and value (RFC 9113 6.5.2) */
#define OVERSIZE 4         /* a head over OVERSIZE times the limit ends the connection, because reading it takes long */
#define SHOWN 1000         /* a TOO_LARGE event has at most this many bytes of the path */
#define CONTINUATIONS 8    /* frames after HEADERS that may continue a head, as in libnghttp2 */
#define WORTH 1024         /* a DATA frame of this size counts in `parts`, and so raises the frame allowance */
#define LEFTOVER (64 << 20) /* bytes of an upload that a client may still send after the response */
/* A decoded head may have at most REPEATED + SHORT * fields + COMPRESSED * received bytes. Only heads that repeat large
 * fields of the 4 KiB compression table exceed this limit. */
#define REPEATED 16384
#define COMPRESSED 4
#define SHORT 64

/* ---- priorities */

static int set_priority(Session *self, int32_t id, nghttp2_extpri field) {
    if (nghttp2.session_change_extpri_stream_priority == NULL)
        return 0;
    nghttp2_extpri priority = first_priority(&self->priorities, id, field);
    return checked(nghttp2.session_change_extpri_stream_priority(engine(self), id, &priority, 1));
}

static int on_extension_chunk(nghttp2_session *Py_UNUSED(session), const nghttp2_frame_hd *Py_UNUSED(frame),
                              const uint8_t *bytes, size_t size, void *data) {
    Priorities *all = &((Session *)data)->priorities;
    size_t room = sizeof all->frame - all->size, kept = size < room ? size : room;
    memcpy(all->frame + all->size, bytes, kept);
    all->size += kept;
    return 0;
}

/* A PRIORITY_UPDATE frame has arrived. */
static int on_extension(nghttp2_session *session, void **Py_UNUSED(payload), const nghttp2_frame_hd *frame, void *data) {
    Session *self = data;
    const uint8_t *at = self->priorities.frame;
    if (frame->length < 4)
        return fault(self, CODE_FRAME_SIZE_ERROR);
    int32_t id = (int32_t)((uint32_t)(at[0] & 127) << 24 | (uint32_t)at[1] << 16 | (uint32_t)at[2] << 8 | at[3]);
    if (frame->stream_id != 0 || id % 2 == 0) /* even numbers are for pushed responses, which we do not send */
        return fault(self, CODE_PROTOCOL_ERROR);
    if (frame->length != self->priorities.size)
        return ERR_CANCEL; /* longer than any useful value */
    nghttp2_extpri priority = {.urgency = 3};
    read_priority(&priority, at + 4, self->priorities.size - 4);
    if (stream_of(self, id) != NULL) {
        if (checked(nghttp2.session_change_extpri_stream_priority(session, id, &priority, 1)))
            return ERR_CALLBACK_FAILURE;
    } else if (id > nghttp2.session_get_last_proc_stream_id(session)) {
        keep_early_priority(&self->priorities, id, priority);
    }
    return ERR_CANCEL; /* libnghttp2 need not do anything */
}

/* ---- requests */

/* Counts a frame without content, or a field over a limit. */
static int count_idle(Session *self) { return ++self->idle > self->most_idle ? fault(self, CODE_ENHANCE_YOUR_CALM) : 0; }

static int on_begin_frame(nghttp2_session *Py_UNUSED(session), const nghttp2_frame_hd *frame, void *data) {
    Session *self = data;
    self->noticed = 1;
    self->wire = frame->type == FRAME_CONTINUATION ? self->wire + frame->length : frame->length;
    if (frame->type == FRAME_HEADERS) {
        self->heads++;
        self->continuations = 0;
    } else if (frame->type == FRAME_CONTINUATION && ++self->continuations > CONTINUATIONS)
        return fault(self, CODE_ENHANCE_YOUR_CALM);
    else if (frame->type == FRAME_PRIORITY_UPDATE)
        self->priorities.size = 0;
    else if (frame->type == FRAME_DATA && frame->length) {
        self->padding = 1;
        return 0;
    }
    return count_idle(self);
}

static int on_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *data) {
    Session *self = data;
    if (frame->hd.type != FRAME_HEADERS)
        return 0;
    free_head(self); /* a head is left over if libnghttp2 refused its request */
    Stream *stream = stream_of(self, frame->hd.stream_id);
    if (stream == NULL && self->refusing) /* the next GOAWAY names an earlier request as the last one */
        return checked(nghttp2.submit_rst_stream(session, FLAG_NONE, frame->hd.stream_id, CODE_REFUSED_STREAM));
    if ((self->head = new_head()) == NULL)
        return ERR_CALLBACK_FAILURE;
    if (stream != NULL)
        return 0;
    if ((stream = PyMem_Calloc(1, sizeof(Stream))) == NULL) {
        PyErr_NoMemory();
        return ERR_CALLBACK_FAILURE;
    }
    stream->id = frame->hd.stream_id;
    stream->credit = self->stream_credit;
    if ((stream->after = self->streams) != NULL)
        stream->after->before = stream;
    self->streams = stream;
    nghttp2.session_set_stream_user_data(session, stream->id, stream);
    return 0;
}

static int on_header(nghttp2_session *Py_UNUSED(session), const nghttp2_frame *Py_UNUSED(frame), const uint8_t *name,
                     size_t name_size, const uint8_t *value, size_t size, uint8_t Py_UNUSED(flags), void *data) {
    Session *self = data;
    Head *head = self->head;
    if (head == NULL)
        return 0;
    head->counted += name_size + size + FIELD_OVERHEAD;
    head->expected += SHORT;
    if (head->counted > REPEATED + head->expected + COMPRESSED * self->wire)
        return fault(self, CODE_ENHANCE_YOUR_CALM);
    if (head->counted > self->head_bytes) {
        if (head->counted / OVERSIZE > self->head_bytes)
            return fault(self, CODE_ENHANCE_YOUR_CALM);
        if (name[0] == ':' && !head->too_large /* the log shows the beginning of a long path */
            && keep_pseudo(head, name, name_size, value, size < SHOWN ? size : SHOWN))
            return ERR_CALLBACK_FAILURE;
        head->too_large = 1;
        return 0;
    }
    if (head->too_large)
        return count_idle(self);
    if (name[0] == ':')
        return keep_pseudo(head, name, name_size, value, size) ? ERR_CALLBACK_FAILURE : 0;
    /* RFC 9113 section 8.2.1 forbids white space around a value, but real clients send it, and other servers accept it.
     * libnghttp2 has already refused it in Content-Length, TE and Host. */
    while (size && (value[size - 1] == ' ' || value[size - 1] == '\t'))
        size--;
    for (; size && (value[0] == ' ' || value[0] == '\t'); size--)
        value++;
    return keep_field(head, name, name_size, value, size, self->header_count) ? ERR_CALLBACK_FAILURE : 0;
}

/* libnghttp2 would leave out a field with an invalid value. RFC 9113 section 8.2.1 calls such a request malformed. */
static int on_invalid_header(nghttp2_session *Py_UNUSED(session), const nghttp2_frame *Py_UNUSED(frame),
                             const uint8_t *Py_UNUSED(name), size_t Py_UNUSED(name_size),
                             const uint8_t *Py_UNUSED(value), size_t Py_UNUSED(size), uint8_t Py_UNUSED(flags),
                             void *Py_UNUSED(data)) {
    return ERR_TEMPORAL_CALLBACK_FAILURE;
}

/* libnghttp2 explains an error. The name of the refused field is the part that helps users. */
static int on_error(nghttp2_session *Py_UNUSED(session), int Py_UNUSED(code), const char *message, size_t size,
                    void *data) {
    static const char before[] = "name: [", after[] = "], value: ";
    Head *head = ((Session *)data)->head;
    const char *name = head == NULL ? NULL : memmem(message, size, before, sizeof before - 1);
    if (name == NULL)
        return 0;
    name += sizeof before - 1;
    const char *end = memmem(name, (size_t)(message + size - name), after, sizeof after - 1);
    size_t length = end == NULL ? 0 : (size_t)(end - name);
    head->refused_size = length < sizeof head->refused ? length : sizeof head->refused;
    memcpy(head->refused, name, head->refused_size);
    return 0;
}

/* A frame causes an error. If it is the head of a request, libnghttp2 resets the stream, and Python records it. */
static int on_invalid_frame(nghttp2_session *Py_UNUSED(session), const nghttp2_frame *frame, int Py_UNUSED(code),
                            void *data) {
    Session *self = data;
    Head *head = self->head;
    Stream *stream = stream_of(self, frame->hd.stream_id);
    /* grpc-go closes its connections with a GOAWAY that names a stream of its own. libnghttp2 takes that for an error. */
    if (frame->hd.type == FRAME_GOAWAY && frame->hd.stream_id == 0 && frame->goaway_code == CODE_NO_ERROR)
        self->leaving = 1;
    if (frame->hd.type != FRAME_HEADERS || head == NULL || stream == NULL || stream->reported)
        return 0;
    head->too_large = 1; /* so the text has only the request line and the host */
    PyObject *text = head_text(head, 1), *name = PyBytes_FromStringAndSize(head->refused, (Py_ssize_t)head->refused_size);
    free_head(self);
    if (text != NULL)
        PyBytes_ConcatAndDel(&text, name);
    else
        Py_XDECREF(name);
    return report(self, MALFORMED, stream->id, text);
}

/* The head of a request, or its trailer fields, are complete. */
static int on_headers(Session *self, Stream *stream, int complete) {
    Head *head = self->head;
    int result;
    if (head == NULL)
        return 0;
    if (stream->reported && head->too_large) {
        result = checked(nghttp2.submit_rst_stream(engine(self), FLAG_NONE, stream->id, CODE_ENHANCE_YOUR_CALM));
    } else if (stream->reported && stream->ended) {
        result = 0; /* the response is complete, so nothing needs the trailer fields */
    } else if (stream->reported) {
        /* A lenient session accepts trailer fields more than once. */
        Py_XSETREF(stream->trailers, PyBytes_FromStringAndSize(head->lines.text, (Py_ssize_t)head->lines.size));
        result = stream->trailers == NULL ? ERR_CALLBACK_FAILURE : note(self, stream);
    } else {
        stream->reported = stream->noted = 1;
        stream->feed = self->feeds;
        stream->place = PyList_GET_SIZE(self->events);
        stream->missing = head->length;
        self->last = stream->id;
        self->requests += !head->too_large;
        result = set_priority(self, stream->id, head->priority);
        if (result == 0)
            result = report(self, head->too_large ? TOO_LARGE : REQUEST, stream->id, head_text(head, complete));
    }
    free_head(self);
    return result;
}

/* curl 7.88 ends its upload after an early error response, and then hangs until any frame arrives. */
static int wake_client(Session *self) {
    if (self->pinging)
        return 0;
    self->pinging = 1;
    return checked(nghttp2.submit_ping(engine(self), FLAG_NONE, NULL));
}

static int on_frame_received(nghttp2_session *Py_UNUSED(session), const nghttp2_frame *frame, void *data) {
    Session *self = data;
    uint8_t type = frame->hd.type;
    if (type == FRAME_PING && (frame->hd.flags & FLAG_ACK))
        self->pinging = 0;
    if (type != FRAME_HEADERS && type != FRAME_DATA && type != FRAME_RST_STREAM)
        return 0;
    if (type == FRAME_DATA && self->padding) {
        self->padding = 0;
        self->idle++;
    }
    Stream *stream = stream_of(self, frame->hd.stream_id);
    if (stream == NULL)
        return 0;
    if (type == FRAME_RST_STREAM) {
        self->resets += !stream->answered; /* a client that waits for the response is no faster than one that reads it */
        return 0;
    }
    int complete = (frame->hd.flags & FLAG_END_STREAM) != 0;
    if (complete)
        stream->complete = 1;
    if (type == FRAME_HEADERS)
        return on_headers(self, stream, complete);
    if (!complete)
        return 0;
    return stream->ended ? wake_client(self) : note(self, stream);
}

static int on_data(nghttp2_session *session, uint8_t Py_UNUSED(flags), int32_t id, const uint8_t *content, size_t size,
                   void *data) {
    Session *self = data;
    Stream *stream = stream_of(self, id);
    self->noticed = 1;
    self->padding = 0;
    if (stream != NULL && stream->leftover && stream->missing < size) {
        stream->leftover = 0;
        if (checked(nghttp2.submit_rst_stream(session, FLAG_NONE, id, CODE_NO_ERROR)))
            return ERR_CALLBACK_FAILURE;
    }
    if (stream != NULL)
        stream->missing -= size;
    if (stream != NULL && stream->ended)
        self->discarded += size;
    if (stream == NULL || stream->ended) /* the response is complete, so the rest of the request is dropped */
        return stream == NULL ? 0 : checked(refill_stream(self, stream));
    size_t needed = stream->body_size + size;
    if (stream->body == NULL) /* create it empty, because CPython shares one-byte objects */
        stream->body = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)size);
    else if (needed > (size_t)PyBytes_GET_SIZE(stream->body))
        _PyBytes_Resize(&stream->body, (Py_ssize_t)(2 * needed));
    if (stream->body == NULL) {
        uploads -= stream->body_size;
        self->held -= stream->body_size;
        stream->body_size = 0;
        return ERR_CALLBACK_FAILURE;
    }
    memcpy(PyBytes_AS_STRING(stream->body) + stream->body_size, content, size);
    stream->body_size = needed;
    uploads += size;
    self->held += size;
    return note(self, stream);
}

static int on_close(nghttp2_session *session, int32_t id, uint32_t code, void *data) {
    Session *self = data;
    Stream *stream = stream_of(self, id);
    if (stream == NULL)
        return 0;
    nghttp2.session_set_stream_user_data(session, id, NULL);
    int is_cut = !stream->ended || stream->queued;
    int result = stream->reported && is_cut ? report_closed(self, stream, code) : 0;
    if (code == CODE_NO_ERROR && stream->answered && stream->ended && stream->queued == 0) {
        self->responses++;
        self->completed++;
    }
    free_stream(self, stream);
    return result ? result : checked(refill_connection(self)); /* the other streams may use its credit */
}

/* ---- responses */

static ssize_t on_send(nghttp2_session *Py_UNUSED(session), const uint8_t *bytes, size_t size, int Py_UNUSED(flags),
                       void *data) {
    Session *self = data;
    if (self->out_size >= self->most)
        return ERR_WOULDBLOCK;
    if (self->out_size + size > (size_t)PyBytes_GET_SIZE(self->out)
        && _PyBytes_Resize(&self->out, (Py_ssize_t)(2 * (self->out_size + size))))
        return ERR_CALLBACK_FAILURE;
    memcpy(PyBytes_AS_STRING(self->out) + self->out_size, bytes, size);
    self->out_size += size;
    return (ssize_t)size;
}

static ssize_t on_read(nghttp2_session *session, int32_t id, uint8_t *Py_UNUSED(buffer), size_t room, uint32_t *flags,
                       nghttp2_data_source *source, void *data) {
    Stream *stream = source->ptr;
    int may_end = stream->ended && !stream->failing && (stream->may_end || !((Session *)data)->holding);
    if (stream->queued == 0 && !may_end) {
        stream->waiting = 1;
        return ERR_DEFERRED;
    }
    size_t size = stream->queued < room ? stream->queued : room;
    *flags |= DATA_FLAG_NO_COPY;
    if (size < stream->queued || !may_end)
        return (ssize_t)size;
    *flags |= DATA_FLAG_EOF;
    if (stream->ending != NULL) {
        Fields fields; /* `finish` has checked these fields, so only a lack of memory can fail */
        if (read_fields(&fields, PyBytes_AS_STRING(stream->ending), 0, (size_t)PyBytes_GET_SIZE(stream->ending), 0, NULL))
            return ERR_CALLBACK_FAILURE;
        *flags |= DATA_FLAG_NO_END_STREAM;
        int result = checked(nghttp2.submit_trailer(session, id, fields.all, fields.count));
        free_fields(&fields);
        if (result)
            return result;
    }
    return (ssize_t)size;
}

static int on_send_data(nghttp2_session *Py_UNUSED(session), nghttp2_frame *Py_UNUSED(frame), const uint8_t *header,
                        size_t size, nghttp2_data_source *source, void *data) {
    Session *self = data;
    Stream *stream = source->ptr;
    if (size > stream->queued)
        return ERR_TEMPORAL_CALLBACK_FAILURE; /* `reset` has dropped the content */
    if (self->out_size >= self->most)
        return ERR_WOULDBLOCK;
    if (self->out_size + 9 + size > (size_t)PyBytes_GET_SIZE(self->out)
        && _PyBytes_Resize(&self->out, (Py_ssize_t)(2 * (self->out_size + 9 + size))))
        return ERR_CALLBACK_FAILURE;
    char *to = PyBytes_AS_STRING(self->out) + self->out_size;
    memcpy(to, header, 9);
    to += 9;
    self->out_size += 9 + size;
    if (size >= WORTH || size == stream->queued)
        self->parts++;
    stream->moved = self->moved = 1;
    stream->moved_at = ++progress;
    stream->queued -= size;
    self->queued -= size;
    while (size) {
        Chunk *chunk = stream->first;
        size_t left = (size_t)PyBytes_GET_SIZE(chunk->bytes) - chunk->at, part = left < size ? left : size;
        memcpy(to, PyBytes_AS_STRING(chunk->bytes) + chunk->at, part);
        to += part;
        size -= part;
        chunk->at += part;
        if (part == left)
            drop_chunk(stream);
    }
    return 0;
}

/* libnghttp2 drops the unsent frames of a stream when its reset is submitted. So the reset has to wait for them. */
static int reset_if_drained(Session *self, const Stream *stream) {
    if (!stream->failing || stream->queued || stream->unsent_heads)
        return 0;
    return nghttp2.submit_rst_stream(engine(self), FLAG_NONE, stream->id, CODE_INTERNAL_ERROR);
}

/* Notes errors that libnghttp2 has found.
 *
 * If a response is complete, but its request is not, the client need not send the rest (RFC 9113 section 8.1). But curl
 * 7 and httpx drop the response if a reset follows before they have sent everything. So a client may send up to
 * LEFTOVER more bytes, which `on_data` drops. If the length is unknown, the reset follows after these bytes. */
static int on_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *data) {
    Session *self = data;
    if (frame->hd.type == FRAME_GOAWAY && frame->goaway_code && !self->leaving)
        self->fault = (int)frame->goaway_code;
    if (frame->hd.type == FRAME_RST_STREAM) {
        Stream *stream = stream_of(self, frame->hd.stream_id);
        if (stream != NULL && !stream->ended && frame->error_code != CODE_INTERNAL_ERROR) { /* Python did not reset it */
            self->provoked++;
            stream->malformed = frame->error_code == CODE_PROTOCOL_ERROR;
        }
        return 0;
    }
    if (frame->hd.type != FRAME_HEADERS && frame->hd.type != FRAME_DATA)
        return 0;
    Stream *stream = stream_of(data, frame->hd.stream_id);
    if (stream == NULL)
        return 0;
    if (!(frame->hd.flags & FLAG_END_STREAM)) {
        stream->unsent_heads -= frame->hd.type == FRAME_HEADERS;
        return checked(reset_if_drained(self, stream));
    }
    if (stream->complete || stream->missing <= LEFTOVER)
        return 0;
    if (stream->missing > INT64_MAX) { /* the length is unknown */
        stream->missing = LEFTOVER;
        stream->leftover = 1;
        return 0;
    }
    return checked(nghttp2.submit_rst_stream(session, FLAG_NONE, stream->id, CODE_NO_ERROR));
}

/* libnghttp2 has dropped a frame. If it was a head, for example one larger than SENT_HEAD, reset the stream. Otherwise
 * the client would wait for ever. */
static int on_frame_not_sent(nghttp2_session *session, const nghttp2_frame *frame, int Py_UNUSED(reason), void *data) {
    if (frame->hd.type != FRAME_HEADERS || stream_of(data, frame->hd.stream_id) == NULL)
        return 0;
    return checked(nghttp2.submit_rst_stream(session, FLAG_NONE, frame->hd.stream_id, CODE_INTERNAL_ERROR));
}

/* ---- all of them */

static nghttp2_session_callbacks *new_callbacks(void) {
    nghttp2_session_callbacks *callbacks;
    if (nghttp2.session_callbacks_new(&callbacks))
        return NULL;
    nghttp2.session_callbacks_set_on_begin_frame_callback(callbacks, on_begin_frame);
    nghttp2.session_callbacks_set_on_begin_headers_callback(callbacks, on_begin_headers);
    nghttp2.session_callbacks_set_on_header_callback(callbacks, on_header);
    nghttp2.session_callbacks_set_on_invalid_header_callback(callbacks, on_invalid_header);
    nghttp2.session_callbacks_set_on_invalid_frame_recv_callback(callbacks, on_invalid_frame);
    if (nghttp2.session_callbacks_set_error_callback2 != NULL)
        nghttp2.session_callbacks_set_error_callback2(callbacks, on_error);
    nghttp2.session_callbacks_set_on_frame_recv_callback(callbacks, on_frame_received);
    nghttp2.session_callbacks_set_on_frame_send_callback(callbacks, on_frame_sent);
    nghttp2.session_callbacks_set_on_frame_not_send_callback(callbacks, on_frame_not_sent);
    nghttp2.session_callbacks_set_on_extension_chunk_recv_callback(callbacks, on_extension_chunk);
    nghttp2.session_callbacks_set_unpack_extension_callback(callbacks, on_extension);
    nghttp2.session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
    nghttp2.session_callbacks_set_on_stream_close_callback(callbacks, on_close);
    nghttp2.session_callbacks_set_send_callback(callbacks, on_send);
    nghttp2.session_callbacks_set_send_data_callback(callbacks, on_send_data);
    return callbacks;
}
