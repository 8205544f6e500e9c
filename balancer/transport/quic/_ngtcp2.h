/* The part of ngtcp2 1.11 and of its crypto helper that we use (https://nghttp2.org/ngtcp2/).
 *
 * Functions take the versions of structures, so later releases of libngtcp2.so.16 understand these layouts.
 */
enum { NGTCP2_PKT_INFO_V1 = 1, NGTCP2_TRANSPORT_PARAMS_V1 = 1, NGTCP2_SETTINGS_V2 = 2, NGTCP2_CALLBACKS_V1 = 1,
       NGTCP2_CONN_INFO_V1 = 1 };
enum { NGTCP2_ERR_STREAM_DATA_BLOCKED = -208, NGTCP2_ERR_CRYPTO = -213, NGTCP2_ERR_STREAM_SHUT_WR = -219,
       NGTCP2_ERR_DRAINING = -224, NGTCP2_ERR_WRITE_MORE = -230, NGTCP2_ERR_RETRY = -231, NGTCP2_ERR_DROP_CONN = -232,
       NGTCP2_ERR_VERSION_NEGOTIATION = -235, NGTCP2_ERR_HANDSHAKE_TIMEOUT = -236, NGTCP2_ERR_IDLE_CLOSE = -238,
       NGTCP2_ERR_NOMEM = -501, NGTCP2_ERR_CALLBACK_FAILURE = -502 };
enum { NGTCP2_PROTO_VER_V1 = 1, NGTCP2_MAX_CIDLEN = 20, NGTCP2_STATELESS_RESET_TOKENLEN = 16,
       NGTCP2_MIN_STATELESS_RESET_RANDLEN = 5, NGTCP2_MAX_UDP_PAYLOAD_SIZE = 1200,
       NGTCP2_MAX_PMTUD_UDP_PAYLOAD_SIZE = 1452 };
enum { NGTCP2_STREAM_DATA_FLAG_FIN = 1, NGTCP2_WRITE_STREAM_FLAG_MORE = 1, NGTCP2_WRITE_STREAM_FLAG_FIN = 2 };
enum { NGTCP2_CC_ALGO_BBR = 2 };
enum { NGTCP2_CONNECTION_REFUSED = 2, NGTCP2_INVALID_TOKEN = 11 };
enum { NGTCP2_TOKEN_TYPE_RETRY = 1, NGTCP2_CRYPTO_TOKEN_MAGIC_RETRY = 0xb6 };
enum { NGTCP2_PATH_VALIDATION_RESULT_SUCCESS = 0, NGTCP2_ENCRYPTION_LEVEL_1RTT = 2, NGTCP2_CCERR_TYPE_APPLICATION = 1 };

typedef struct ngtcp2_conn ngtcp2_conn;
typedef struct ngtcp2_pkt_info ngtcp2_pkt_info;
typedef unsigned int ngtcp2_encryption_level;

typedef struct {
    int age, version_num;
    const char *version_str;
} ngtcp2_info;

typedef struct {
    void *user_data, *malloc, *free, *calloc, *realloc;
} ngtcp2_mem;

typedef struct {
    uint8_t *base;
    size_t len;
} ngtcp2_vec;

typedef struct {
    size_t datalen;
    uint8_t data[NGTCP2_MAX_CIDLEN];
} ngtcp2_cid;

typedef struct {
    uint32_t version;
    const uint8_t *dcid;
    size_t dcidlen;
    const uint8_t *scid;
    size_t scidlen;
} ngtcp2_version_cid;

typedef struct {
    ngtcp2_cid dcid, scid;
    int64_t pkt_num;
    const uint8_t *token;
    size_t tokenlen, pkt_numlen, len;
    uint32_t version;
    uint8_t type, flags;
} ngtcp2_pkt_hd;

typedef struct {
    struct sockaddr *addr;
    socklen_t addrlen;
} ngtcp2_addr;

typedef struct {
    ngtcp2_addr local, remote;
    void *user_data;
} ngtcp2_path;

typedef struct {
    ngtcp2_cid cid;
    struct sockaddr_in ipv4;
    struct sockaddr_in6 ipv6;
    uint8_t ipv4_present, ipv6_present, stateless_reset_token[NGTCP2_STATELESS_RESET_TOKENLEN];
} ngtcp2_preferred_addr;

typedef struct {
    uint32_t chosen_version;
    const uint8_t *available_versions;
    size_t available_versionslen;
} ngtcp2_version_info;

typedef struct {
    ngtcp2_preferred_addr preferred_addr;
    ngtcp2_cid original_dcid, initial_scid, retry_scid;
    uint64_t initial_max_stream_data_bidi_local, initial_max_stream_data_bidi_remote, initial_max_stream_data_uni,
        initial_max_data, initial_max_streams_bidi, initial_max_streams_uni, max_idle_timeout, max_udp_payload_size,
        active_connection_id_limit, ack_delay_exponent, max_ack_delay, max_datagram_frame_size;
    uint8_t stateless_reset_token_present, disable_active_migration, original_dcid_present, initial_scid_present,
        retry_scid_present, preferred_addr_present, stateless_reset_token[NGTCP2_STATELESS_RESET_TOKENLEN],
        grease_quic_bit;
    ngtcp2_version_info version_info;
    uint8_t version_info_present;
} ngtcp2_transport_params;

typedef struct {
    void *qlog_write;
    int cc_algo;
    uint64_t initial_ts, initial_rtt;
    void *log_printf;
    size_t max_tx_udp_payload_size;
    const uint8_t *token;
    size_t tokenlen;
    int token_type;
    void *rand_ctx;
    uint64_t max_window, max_stream_window;
    size_t ack_thresh;
    uint8_t no_tx_udp_payload_size_shaping;
    uint64_t handshake_timeout;
    const uint32_t *preferred_versions;
    size_t preferred_versionslen;
    const uint32_t *available_versions;
    size_t available_versionslen;
    uint32_t original_version;
    uint8_t no_pmtud;
    uint32_t initial_pkt_num;
    const uint16_t *pmtud_probes;
    size_t pmtud_probeslen;
} ngtcp2_settings;

typedef struct {
    void *client_initial, *recv_client_initial, *recv_crypto_data, *handshake_completed, *recv_version_negotiation,
        *encrypt, *decrypt, *hp_mask, *recv_stream_data, *acked_stream_data_offset, *stream_open, *stream_close,
        *recv_stateless_reset, *recv_retry, *extend_max_local_streams_bidi, *extend_max_local_streams_uni, *rand,
        *get_new_connection_id, *remove_connection_id, *update_key, *path_validation, *select_preferred_addr,
        *stream_reset, *extend_max_remote_streams_bidi, *extend_max_remote_streams_uni, *extend_max_stream_data,
        *dcid_status, *handshake_confirmed, *recv_new_token, *delete_crypto_aead_ctx, *delete_crypto_cipher_ctx,
        *recv_datagram, *ack_datagram, *lost_datagram, *get_path_challenge_data, *stream_stop_sending,
        *version_negotiation, *recv_rx_key, *recv_tx_key, *tls_early_data_rejected;
} ngtcp2_callbacks;

typedef struct {
    int type;
    uint64_t error_code, frame_type;
    const uint8_t *reason;
    size_t reasonlen;
} ngtcp2_ccerr;

typedef struct {
    uint64_t latest_rtt, min_rtt, smoothed_rtt, rttvar, cwnd, ssthresh, bytes_in_flight;
} ngtcp2_conn_info;

typedef struct {
    void *get_conn, *user_data;
} ngtcp2_crypto_conn_ref;

#define NGTCP2_FUNCTIONS(F) \
    F(const ngtcp2_info *, ngtcp2_version, (int)) \
    F(const char *, ngtcp2_strerror, (int)) \
    F(int, ngtcp2_accept, (ngtcp2_pkt_hd *, const uint8_t *, size_t)) \
    F(int, ngtcp2_path_eq, (const ngtcp2_path *, const ngtcp2_path *)) \
    F(int, ngtcp2_pkt_decode_version_cid, (ngtcp2_version_cid *, const uint8_t *, size_t, size_t)) \
    F(ptrdiff_t, ngtcp2_pkt_write_stateless_reset, (uint8_t *, size_t, const uint8_t *, const uint8_t *, size_t)) \
    F(ptrdiff_t, ngtcp2_pkt_write_version_negotiation, \
      (uint8_t *, size_t, uint8_t, const uint8_t *, size_t, const uint8_t *, size_t, const uint32_t *, size_t)) \
    F(void, ngtcp2_settings_default_versioned, (int, ngtcp2_settings *)) \
    F(void, ngtcp2_transport_params_default_versioned, (int, ngtcp2_transport_params *)) \
    F(void, ngtcp2_ccerr_set_liberr, (ngtcp2_ccerr *, int, const uint8_t *, size_t)) \
    F(void, ngtcp2_ccerr_set_tls_alert, (ngtcp2_ccerr *, uint8_t, const uint8_t *, size_t)) \
    F(int, ngtcp2_conn_server_new_versioned, \
      (ngtcp2_conn **, const ngtcp2_cid *, const ngtcp2_cid *, const ngtcp2_path *, uint32_t, int, \
       const ngtcp2_callbacks *, int, const ngtcp2_settings *, int, const ngtcp2_transport_params *, \
       const ngtcp2_mem *, void *)) \
    F(void, ngtcp2_conn_del, (ngtcp2_conn *)) \
    F(int, ngtcp2_conn_read_pkt_versioned, \
      (ngtcp2_conn *, const ngtcp2_path *, int, const ngtcp2_pkt_info *, const uint8_t *, size_t, uint64_t)) \
    F(ptrdiff_t, ngtcp2_conn_writev_stream_versioned, \
      (ngtcp2_conn *, ngtcp2_path *, int, ngtcp2_pkt_info *, uint8_t *, size_t, ptrdiff_t *, uint32_t, int64_t, \
       const ngtcp2_vec *, size_t, uint64_t)) \
    F(ptrdiff_t, ngtcp2_conn_write_connection_close_versioned, \
      (ngtcp2_conn *, ngtcp2_path *, int, ngtcp2_pkt_info *, uint8_t *, size_t, const ngtcp2_ccerr *, uint64_t)) \
    F(uint64_t, ngtcp2_conn_get_expiry, (ngtcp2_conn *)) \
    F(int, ngtcp2_conn_handle_expiry, (ngtcp2_conn *, uint64_t)) \
    F(void, ngtcp2_conn_update_pkt_tx_time, (ngtcp2_conn *, uint64_t)) \
    F(void, ngtcp2_conn_set_keep_alive_timeout, (ngtcp2_conn *, uint64_t)) \
    F(void, ngtcp2_conn_set_tls_native_handle, (ngtcp2_conn *, void *)) \
    F(void, ngtcp2_conn_set_tls_alert, (ngtcp2_conn *, uint8_t)) \
    F(uint8_t, ngtcp2_conn_get_tls_alert, (ngtcp2_conn *)) \
    F(void, ngtcp2_conn_get_conn_info_versioned, (ngtcp2_conn *, int, ngtcp2_conn_info *)) \
    F(size_t, ngtcp2_conn_get_send_quantum, (ngtcp2_conn *)) \
    F(size_t, ngtcp2_conn_get_path_max_tx_udp_payload_size, (ngtcp2_conn *)) \
    F(const ngtcp2_path *, ngtcp2_conn_get_path, (ngtcp2_conn *)) \
    F(const ngtcp2_transport_params *, ngtcp2_conn_get_remote_transport_params, (ngtcp2_conn *)) \
    F(uint64_t, ngtcp2_conn_get_max_data_left, (ngtcp2_conn *)) \
    F(uint64_t, ngtcp2_conn_get_max_stream_data_left, (ngtcp2_conn *, int64_t)) \
    F(int, ngtcp2_conn_open_uni_stream, (ngtcp2_conn *, int64_t *, void *)) \
    F(int, ngtcp2_conn_set_stream_user_data, (ngtcp2_conn *, int64_t, void *)) \
    F(int, ngtcp2_conn_shutdown_stream, (ngtcp2_conn *, uint32_t, int64_t, uint64_t)) \
    F(int, ngtcp2_conn_shutdown_stream_read, (ngtcp2_conn *, uint32_t, int64_t, uint64_t)) \
    F(int, ngtcp2_conn_extend_max_stream_offset, (ngtcp2_conn *, int64_t, uint64_t)) \
    F(void, ngtcp2_conn_extend_max_offset, (ngtcp2_conn *, uint64_t)) \
    F(void, ngtcp2_conn_extend_max_streams_bidi, (ngtcp2_conn *, size_t))

#define CRYPTO_FUNCTIONS(F) \
    F(int, ngtcp2_crypto_gnutls_configure_server_session, (gnutls_session_t)) \
    F(int, ngtcp2_crypto_recv_crypto_data_cb, \
      (ngtcp2_conn *, ngtcp2_encryption_level, uint64_t, const uint8_t *, size_t, void *)) \
    F(int, ngtcp2_crypto_generate_stateless_reset_token, (uint8_t *, const uint8_t *, size_t, const ngtcp2_cid *)) \
    F(ptrdiff_t, ngtcp2_crypto_generate_retry_token, \
      (uint8_t *, const uint8_t *, size_t, uint32_t, const struct sockaddr *, socklen_t, const ngtcp2_cid *, \
       const ngtcp2_cid *, uint64_t)) \
    F(int, ngtcp2_crypto_verify_retry_token, \
      (ngtcp2_cid *, const uint8_t *, size_t, const uint8_t *, size_t, uint32_t, const struct sockaddr *, socklen_t, \
       const ngtcp2_cid *, uint64_t, uint64_t)) \
    F(ptrdiff_t, ngtcp2_crypto_write_retry, \
      (uint8_t *, size_t, uint32_t, const ngtcp2_cid *, const ngtcp2_cid *, const ngtcp2_cid *, const uint8_t *, \
       size_t)) \
    F(ptrdiff_t, ngtcp2_crypto_write_connection_close, \
      (uint8_t *, size_t, uint32_t, const ngtcp2_cid *, const ngtcp2_cid *, uint64_t, const uint8_t *, size_t))

/* The members of `ngtcp2_callbacks` for which the helper has a function `ngtcp2_crypto_MEMBER_cb`. */
#define CRYPTO_CALLBACKS(F) \
    F(recv_client_initial) F(encrypt) F(decrypt) F(hp_mask) F(update_key) F(delete_crypto_aead_ctx) \
    F(delete_crypto_cipher_ctx) F(get_path_challenge_data) F(version_negotiation)
