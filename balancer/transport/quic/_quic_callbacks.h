/* What ngtcp2 calls. `data` is the connection, and `own` the stream, or NULL for a stream that we have opened. */
#define LEAST_PING (SECOND / 10) /* so that a client's tiny idle timeout cannot keep us busy */

/* ---- connection ids */

static PyObject *key_of(const ngtcp2_cid *id) {
    return PyBytes_FromStringAndSize((const char *)id->data, (Py_ssize_t)id->datalen);
}

static int add_id(Connection *self, const ngtcp2_cid *id) {
    PyObject *key = key_of(id);
    if (key == NULL || PySet_Add(self->ids, key) || PyDict_SetItem(self->server->by_id, key, (PyObject *)self))
        python_failed(self);
    Py_XDECREF(key);
    return -self->over;
}

static int on_new_id(ngtcp2_conn *quic, ngtcp2_cid *id, uint8_t *reset_token, size_t size, void *data) {
    Connection *self = data;
    id->datalen = size;
    memcpy(id->data, self->server->prefix, PREFIX_BYTES);
    fill_random(id->data + PREFIX_BYTES, size - PREFIX_BYTES);
    if (ngtcp2_crypto_generate_stateless_reset_token(reset_token, self->server->secret, SECRET_BYTES, id))
        check_quic(self, NGTCP2_ERR_NOMEM);
    add_id(self, id);
    return quic_result(self);
}

static int on_retired_id(ngtcp2_conn *quic, const ngtcp2_cid *id, void *data) {
    Connection *self = data;
    PyObject *key = key_of(id);
    if (key == NULL || PySet_Discard(self->ids, key) < 0 || PyDict_DelItem(self->server->by_id, key))
        python_failed(self);
    Py_XDECREF(key);
    return quic_result(self);
}

static void on_random(uint8_t *bytes, size_t size, const void *context) { fill_random(bytes, size); }

/* ---- the handshake and the path */

static const nghttp3_callbacks http_callbacks = {
    .begin_headers = on_begin_fields,  .recv_header = on_field,      .end_headers = on_head,
    .begin_trailers = on_begin_fields, .recv_trailer = on_field,     .end_trailers = on_trailers,
    .recv_data = on_content,           .end_stream = on_request_end, .reset_stream = on_refused,
    .acked_stream_data = on_content_acked,
};

/* QPACK gets no dynamic tables. So no head waits for another stream, and a few bytes cannot stand for a huge head. */
static int start_http(Connection *self) {
    nghttp3_settings settings = {.max_field_section_size = (uint64_t)self->limits.head_bytes};
    int64_t ids[3];
    for (int i = 0; i < 3; i++)
        if (check_quic(self, ngtcp2_conn_open_uni_stream(self->quic, &ids[i], NULL)))
            return -1;
    if (check_http(self, nghttp3_conn_server_new_versioned(&self->http, NGHTTP3_CALLBACKS_V1, &http_callbacks,
                                                           NGHTTP3_SETTINGS_V1, &settings, &self->allocator, self))
        || check_http(self, nghttp3_conn_bind_control_stream(self->http, ids[0])))
        return -1;
    nghttp3_conn_set_max_concurrent_streams(self->http, (size_t)self->limits.max_streams);
    allow_streams(self);
    return check_http(self, nghttp3_conn_bind_qpack_streams(self->http, ids[1], ids[2]));
}

/* The client has read our packets, so its address is real. ngtcp2 delivers no stream before this. */
static int on_established(ngtcp2_conn *quic, void *data) {
    Connection *self = data;
    if (start_http(self) == 0 && join_news(self) == 0) {
        self->established = 1;
        self->cipher = gnutls_ciphersuite_get(self->tls);
        self->resumed = gnutls_session_is_resumed(self->tls) != 0;
        leave_ring(&self->proved);
        self->server->handshakes--;
        self->server->accepted++;
    }
    return quic_result(self);
}

static int on_path_checked(ngtcp2_conn *quic, uint32_t flags, const ngtcp2_path *path, const ngtcp2_path *old,
                           int result, void *data) {
    Connection *self = data;
    if (result == NGTCP2_PATH_VALIDATION_RESULT_SUCCESS && ngtcp2_path_eq(path, ngtcp2_conn_get_path(quic))
        && memcmp(&self->ends.remote, path->remote.addr, path->remote.addrlen)) {
        memcpy(&self->ends.remote, path->remote.addr, path->remote.addrlen);
        self->server->migrations++;
        report(self, MOVED, 0, Py_NewRef(Py_None));
    }
    return quic_result(self);
}

/* ---- streams */

/* Pings while a request is open, well within the shorter one of both idle timeouts. */
static void adjust_pings(Connection *self) {
    uint64_t ours = (uint64_t)(self->limits.idle_seconds * SECOND);
    uint64_t theirs = ngtcp2_conn_get_remote_transport_params(self->quic)->max_idle_timeout;
    uint64_t interval = (theirs ? Py_MIN(ours, theirs) : ours) / 3;
    ngtcp2_conn_set_keep_alive_timeout(self->quic, self->closed < self->highest ? Py_MAX(interval, LEAST_PING) : NEVER);
}

static int on_stream_open(ngtcp2_conn *quic, int64_t id, void *data) {
    Connection *self = data;
    Stream *stream = PyMem_Calloc(1, sizeof(Stream));
    if (stream == NULL) {
        check_quic(self, NGTCP2_ERR_NOMEM);
        return quic_result(self);
    }
    stream->id = id;
    *slot_of(self, id) = stream;
    if (is_request(id)) {
        self->highest = Py_MAX(self->highest, number_of(stream));
        adjust_pings(self);
    }
    check_quic(self, ngtcp2_conn_set_stream_user_data(quic, id, stream));
    return quic_result(self);
}

static int on_stream_data(ngtcp2_conn *quic, uint32_t flags, int64_t id, uint64_t offset, const uint8_t *bytes,
                          size_t size, void *data, void *own) {
    Connection *self = data;
    Stream *stream = own;
    int last = (flags & NGTCP2_STREAM_DATA_FLAG_FIN) != 0;
    if (!is_request(id))
        read_unidirectional(self, stream, bytes, size, last);
    else if (stream->ended)
        discard_request(self, stream, size);
    else if (!stream->complete)
        read_request(self, stream, bytes, size, last);
    self->owed += size;
    refill_connection(self);
    return quic_result(self);
}

static int on_stream_acked(ngtcp2_conn *quic, int64_t id, uint64_t offset, uint64_t size, void *data, void *own) {
    Connection *self = data;
    Stream *stream = own;
    if (stream != NULL && stream->shut)
        return 0;
    if (stream != NULL)
        size = note_acked(stream, size);
    if (check_http(self, nghttp3_conn_add_ack_offset(self->http, id, size)) == 0 && stream != NULL)
        settle(self, stream);
    return quic_result(self);
}

static int on_stream_credit(ngtcp2_conn *quic, int64_t id, uint64_t credit, void *data, void *own) {
    Connection *self = data;
    check_http(self, nghttp3_conn_unblock_stream(self->http, id));
    return quic_result(self);
}

/* The client sends no more. A complete response is still delivered, and Python can still take what has arrived. */
static int on_stream_reset(ngtcp2_conn *quic, int64_t id, uint64_t size, uint64_t code, void *data, void *own) {
    Stream *stream = own;
    if (is_request(id) && stream != NULL && !stream->ended) {
        note_cancelled(data, stream);
        reset_stream(data, stream, NGHTTP3_H3_REQUEST_CANCELLED);
    } else if (stream != NULL && stream->type == CONTROL) {
        check_http(data, NGHTTP3_ERR_H3_CLOSED_CRITICAL_STREAM);
    }
    return quic_result(data);
}

static int on_stream_close(ngtcp2_conn *quic, uint32_t flags, int64_t id, uint64_t code, void *data, void *own) {
    Connection *self = data;
    Stream *stream = own;
    int result = nghttp3_conn_close_stream(self->http, id, code);
    if (result != NGHTTP3_ERR_STREAM_NOT_FOUND)
        check_http(self, result);
    if (stream == NULL)
        return quic_result(self);
    if (is_request(id)) {
        note_cancelled(self, stream); /* if Python has not ended it; ngtcp2 has no callback for STOP_SENDING */
        self->closed++;
        adjust_pings(self);
    }
    free_stream(self, stream);
    return quic_result(self);
}

static ngtcp2_callbacks quic_callbacks = {
    .recv_crypto_data = on_tls_data,
    .handshake_completed = on_established,
    .path_validation = on_path_checked,
    .rand = on_random,
    .get_new_connection_id = on_new_id,
    .remove_connection_id = on_retired_id,
    .stream_open = on_stream_open,
    .recv_stream_data = on_stream_data,
    .acked_stream_data_offset = on_stream_acked,
    .extend_max_stream_data = on_stream_credit,
    .stream_reset = on_stream_reset,
    .stream_close = on_stream_close,
};
