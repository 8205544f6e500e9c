/* Gives each packet to its connection, and decides which strangers get one. */
/* Bytes that a client may upload before Python takes them. ngtcp2 raises the credit while Python keeps up. */
enum { STREAM_CREDIT = 256 << 10, MOST_STREAM_CREDIT = 4 << 20, CONNECTION_CREDIT = 1 << 20, MOST_CREDIT = 6 << 20 };
enum { UNIDIRECTIONAL = 8 }; /* streams in the life of a connection; HTTP/3 needs three */
enum { CLIENT_IDS = 4 };     /* spare ones are needed for a change of address */
/* What the libraries may hold: packets out of order up to the credit, records of packets in flight, and heads. */
enum { HANDSHAKE_MEMORY = 256 << 10, CONNECTION_MEMORY = 16 << 20, STREAM_MEMORY = 32 << 10 };
enum { UNJUDGED = 20000 }; /* `idle` at which a connection ends, if no event has made Python ask `Misuse` */

/* `original` is the id before a Retry, or NULL. */
static int start_quic(Connection *self, const ngtcp2_pkt_hd *header, const ngtcp2_cid *original) {
    ngtcp2_settings settings;
    ngtcp2_settings_default_versioned(NGTCP2_SETTINGS_V2, &settings);
    settings.cc_algo = NGTCP2_CC_ALGO_BBR; /* the default, CUBIC, takes each loss on a radio link for congestion */
    settings.initial_ts = self->server->now;
    settings.handshake_timeout = (uint64_t)(self->limits.handshake_seconds * SECOND);
    settings.max_tx_udp_payload_size = PACKET;
    settings.max_stream_window = MOST_STREAM_CREDIT;
    settings.max_window = MOST_CREDIT;

    ngtcp2_transport_params ours;
    ngtcp2_transport_params_default_versioned(NGTCP2_TRANSPORT_PARAMS_V1, &ours);
    ours.initial_max_streams_bidi = (uint64_t)self->allowed;
    ours.initial_max_streams_uni = UNIDIRECTIONAL;
    ours.initial_max_stream_data_bidi_remote = STREAM_CREDIT;
    ours.initial_max_stream_data_uni = 4 * CONTROL_FRAME;
    ours.initial_max_data = CONNECTION_CREDIT;
    ours.max_idle_timeout = (uint64_t)(self->limits.idle_seconds * SECOND);
    ours.active_connection_id_limit = CLIENT_IDS;
    ours.original_dcid = original != NULL ? *original : header->dcid;
    ours.original_dcid_present = ours.stateless_reset_token_present = 1;
    if (original != NULL) { /* a token lifts the limit of three times the received bytes */
        settings.token = header->token;
        settings.tokenlen = header->tokenlen;
        settings.token_type = NGTCP2_TOKEN_TYPE_RETRY;
        ours.retry_scid = header->dcid;
        ours.retry_scid_present = 1;
    }

    ngtcp2_cid id;
    ngtcp2_conn *quic;
    ngtcp2_path path = path_of(&self->ends);
    if (add_id(self, &header->dcid) || on_new_id(NULL, &id, ours.stateless_reset_token, ID_BYTES, self)
        || ngtcp2_conn_server_new_versioned(&quic, &header->scid, &id, &path, header->version, NGTCP2_CALLBACKS_V1,
                                            &quic_callbacks, NGTCP2_SETTINGS_V2, &settings, NGTCP2_TRANSPORT_PARAMS_V1,
                                            &ours, &self->allocator, self))
        return -1;
    self->quic = quic;
    return 0;
}

static Connection *new_connection(Server *server, const Ends *ends) {
    Connection *self = (Connection *)ConnectionType.tp_alloc(&ConnectionType, 0);
    if (self == NULL || (self->ids = PySet_New(NULL)) == NULL || add_timer(&server->timers, &self->timer)) {
        Py_XDECREF(self);
        return NULL;
    }
    self->server = server;
    self->limits = server->limits;
    self->allowed = server->limits.max_streams;
    self->ends = *ends;
    self->allocator = counting_allocator(&self->memory);
    self->close_at = NEVER;
    init_link(&self->ready);
    init_link(&self->proved);
    server->handshakes++;
    return self;
}

/* Returns the result of ngtcp2. The connection may be released afterwards. */
static int read_packet(Connection *self, Packet *packet) {
    ngtcp2_path path = path_of(&packet->ends);
    int result = self->over ? 0
                            : ngtcp2_conn_read_pkt_versioned(self->quic, &path, NGTCP2_PKT_INFO_V1, NULL, packet->bytes,
                                                             packet->size, self->server->now);
    check_quic(self, result);
    size_t most = self->established ? CONNECTION_MEMORY + (size_t)self->limits.max_streams * STREAM_MEMORY : HANDSHAKE_MEMORY;
    if (self->memory > most || self->idle > UNJUDGED + self->requests)
        overloaded(self);
    if (self->over)
        release(self);
    else
        wake(self);
    return result;
}

/* One subscriber usually has a whole /64 of IPv6. */
static int is_same_client(const Address *one, const Address *other) {
    if (one->any.sa_family == AF_INET)
        return one->v4.sin_addr.s_addr == other->v4.sin_addr.s_addr;
    return memcmp(&one->v6.sin6_addr, &other->v6.sin6_addr, IN6_IS_ADDR_V4MAPPED(&one->v6.sin6_addr) ? 16 : 8) == 0;
}

static int proved_handshakes(Server *server, const Address *client) {
    int count = 0;
    for (Link *link = server->proved.after; link != &server->proved; link = link->after)
        count += is_same_client(client, &OWNER(link, Connection, proved)->ends.remote);
    return count;
}

/* Returns -1 with an exception. */
static int begin_handshake(Server *server, Packet *packet, const ngtcp2_pkt_hd *header) {
    if (server->refusing)
        refuse_handshake(server, packet, header, NGTCP2_CONNECTION_REFUSED);
    if (server->refusing || !server->accepting)
        return 0;
    const Limits *limits = &server->limits;
    ngtcp2_cid original;
    int proved = header->tokenlen && header->token[0] == NGTCP2_CRYPTO_TOKEN_MAGIC_RETRY;
    if (server->handshakes >= (uint64_t)limits->max_handshakes
        || (proved && proved_handshakes(server, &packet->ends.remote) >= limits->handshakes_per_address)) {
        server->dropped_handshakes++;
        return 0;
    }
    if (!proved && server->handshakes >= (uint64_t)limits->retry_above) {
        send_retry(server, packet, header);
        return 0;
    }
    if (proved && verify_retry(server, packet, header, &original))
        return 0;
    Connection *self = new_connection(server, &packet->ends);
    if (self == NULL)
        return -1;
    if (proved)
        join_ring(&server->proved, &self->proved);
    if (start_quic(self, header, proved ? &original : NULL) || start_tls(self))
        check_quic(self, NGTCP2_ERR_NOMEM);
    if (read_packet(self, packet) == NGTCP2_ERR_RETRY) /* ngtcp2 keeps a hello out of order only for a proved address */
        send_retry(server, packet, header);
    return 0;
}

/* Returns -1 with an exception. */
static int route_packet(Server *server, Packet *packet) {
    ngtcp2_version_cid ids;
    if (packet->size == 0)
        return 0;
    int result = ngtcp2_pkt_decode_version_cid(&ids, packet->bytes, packet->size, ID_BYTES);
    if (result == NGTCP2_ERR_VERSION_NEGOTIATION)
        negotiate_version(server, packet, &ids);
    if (result)
        return 0;
    PyObject *key = PyBytes_FromStringAndSize((const char *)ids.dcid, (Py_ssize_t)ids.dcidlen);
    if (key == NULL)
        return -1;
    Connection *known = (Connection *)PyDict_GetItem(server->by_id, key);
    Py_DECREF(key);
    /* The id of another socket may be in use there, so its token for a reset must stay secret. */
    int ours = ids.dcidlen == ID_BYTES && memcmp(ids.dcid, server->prefix, PREFIX_BYTES) == 0;
    int is_long = packet->bytes[0] & 0x80;
    ngtcp2_pkt_hd header;
    if (known != NULL)
        read_packet(known, packet);
    else if (ours && !is_long)
        send_stateless_reset(server, packet, ids.dcid);
    else if (!ours && is_long && ngtcp2_accept(&header, packet->bytes, packet->size) == 0)
        return begin_handshake(server, packet, &header);
    return 0;
}
