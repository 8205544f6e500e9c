/* The part of nghttp3 1.8 that we use (https://nghttp2.org/nghttp3/). Its structures have versions, as in ngtcp2. */
enum { NGHTTP3_SETTINGS_V1 = 1, NGHTTP3_CALLBACKS_V1 = 1, NGHTTP3_PRI_V1 = 1 };
enum { NGHTTP3_ERR_WOULDBLOCK = -103, NGHTTP3_ERR_MALFORMED_HTTP_HEADER = -105,
       NGHTTP3_ERR_MALFORMED_HTTP_MESSAGING = -107, NGHTTP3_ERR_STREAM_NOT_FOUND = -110,
       NGHTTP3_ERR_H3_CLOSED_CRITICAL_STREAM = -605,
       NGHTTP3_ERR_NOMEM = -901, NGHTTP3_ERR_CALLBACK_FAILURE = -902 };
enum { NGHTTP3_H3_NO_ERROR = 0x100, NGHTTP3_H3_GENERAL_PROTOCOL_ERROR = 0x101, NGHTTP3_H3_INTERNAL_ERROR = 0x102,
       NGHTTP3_H3_EXCESSIVE_LOAD = 0x107, NGHTTP3_H3_REQUEST_REJECTED = 0x10b, NGHTTP3_H3_REQUEST_CANCELLED = 0x10c,
       NGHTTP3_H3_MESSAGE_ERROR = 0x10e, NGHTTP3_H3_VERSION_FALLBACK = 0x110 };
enum { NGHTTP3_DATA_FLAG_EOF = 1, NGHTTP3_DATA_FLAG_NO_END_STREAM = 2 };

typedef struct nghttp3_conn nghttp3_conn;
typedef struct nghttp3_rcbuf nghttp3_rcbuf;
typedef ngtcp2_info nghttp3_info;
typedef ngtcp2_mem nghttp3_mem;
typedef ngtcp2_vec nghttp3_vec;

typedef struct {
    const uint8_t *name, *value;
    size_t namelen, valuelen;
    uint8_t flags;
} nghttp3_nv;

typedef struct {
    _Alignas(8) uint32_t urgency;
    uint8_t inc;
} nghttp3_pri;

typedef struct {
    uint64_t max_field_section_size;
    size_t qpack_max_dtable_capacity, qpack_encoder_max_dtable_capacity, qpack_blocked_streams;
    uint8_t enable_connect_protocol, h3_datagram;
} nghttp3_settings;

typedef struct {
    void *acked_stream_data, *stream_close, *recv_data, *deferred_consume, *begin_headers, *recv_header, *end_headers,
        *begin_trailers, *recv_trailer, *end_trailers, *stop_sending, *end_stream, *reset_stream, *shutdown,
        *recv_settings;
} nghttp3_callbacks;

typedef struct {
    void *read_data;
} nghttp3_data_reader;

#define NGHTTP3_FUNCTIONS(F) \
    F(const nghttp3_info *, nghttp3_version, (int)) \
    F(const char *, nghttp3_strerror, (int)) \
    F(uint64_t, nghttp3_err_infer_quic_app_error_code, (int)) \
    F(nghttp3_vec, nghttp3_rcbuf_get_buf, (const nghttp3_rcbuf *)) \
    F(int, nghttp3_conn_server_new_versioned, \
      (nghttp3_conn **, int, const nghttp3_callbacks *, int, const nghttp3_settings *, const nghttp3_mem *, void *)) \
    F(void, nghttp3_conn_del, (nghttp3_conn *)) \
    F(int, nghttp3_conn_bind_control_stream, (nghttp3_conn *, int64_t)) \
    F(int, nghttp3_conn_bind_qpack_streams, (nghttp3_conn *, int64_t, int64_t)) \
    F(void, nghttp3_conn_set_max_client_streams_bidi, (nghttp3_conn *, uint64_t)) \
    F(void, nghttp3_conn_set_max_concurrent_streams, (nghttp3_conn *, size_t)) \
    F(int, nghttp3_conn_set_stream_user_data, (nghttp3_conn *, int64_t, void *)) \
    F(int, nghttp3_conn_set_server_stream_priority_versioned, (nghttp3_conn *, int64_t, int, const nghttp3_pri *)) \
    F(ptrdiff_t, nghttp3_conn_read_stream, (nghttp3_conn *, int64_t, const uint8_t *, size_t, int)) \
    F(ptrdiff_t, nghttp3_conn_writev_stream, (nghttp3_conn *, int64_t *, int *, nghttp3_vec *, size_t)) \
    F(int, nghttp3_conn_add_write_offset, (nghttp3_conn *, int64_t, size_t)) \
    F(int, nghttp3_conn_add_ack_offset, (nghttp3_conn *, int64_t, uint64_t)) \
    F(void, nghttp3_conn_block_stream, (nghttp3_conn *, int64_t)) \
    F(int, nghttp3_conn_unblock_stream, (nghttp3_conn *, int64_t)) \
    F(int, nghttp3_conn_resume_stream, (nghttp3_conn *, int64_t)) \
    F(void, nghttp3_conn_shutdown_stream_write, (nghttp3_conn *, int64_t)) \
    F(int, nghttp3_conn_close_stream, (nghttp3_conn *, int64_t, uint64_t)) \
    F(int, nghttp3_conn_submit_info, (nghttp3_conn *, int64_t, const nghttp3_nv *, size_t)) \
    F(int, nghttp3_conn_submit_response, \
      (nghttp3_conn *, int64_t, const nghttp3_nv *, size_t, const nghttp3_data_reader *)) \
    F(int, nghttp3_conn_submit_trailers, (nghttp3_conn *, int64_t, const nghttp3_nv *, size_t)) \
    F(int, nghttp3_conn_submit_shutdown_notice, (nghttp3_conn *)) \
    F(int, nghttp3_conn_shutdown, (nghttp3_conn *))
