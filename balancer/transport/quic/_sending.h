/* The turn of a connection: its timers run, it writes one batch of packets, and it is released if it is over. */
#define IN_FLIGHT (8 << 20) /* bytes of content that may wait for acknowledgement; enough for 670 Mbit/s at 100 ms */
/* Python limits only unsent content. So while the process holds PRESSURE bytes of responses, less may be in flight. */
enum { PRESSURE = 256 << 20, PRESSED_IN_FLIGHT = 256 << 10 };
/* The time between the last acknowledgement and the close. Clients drop what their application has not read by then.
 * A lost GOAWAY is repeated meanwhile. */
#define LINGER SECOND
enum { PARTS = 32 };
enum { BURST_PACKETS = 10 };      /* the initial window, which RFC 9002 section 7.7 allows as a burst */
#define BURST_TIME (SECOND / 250) /* a longer burst could overflow the queue of a slow link */

typedef struct { /* what nghttp3 wants to send next; `id` is -1 if there is nothing */
    int64_t id;
    int last;
    size_t count;
    nghttp3_vec parts[PARTS];
} Offer;

static int next_offer(Connection *self, Offer *offer) {
    offer->id = -1;
    offer->count = offer->last = 0;
    if (!self->established || unacknowledged(self) > (unread > PRESSURE ? PRESSED_IN_FLIGHT : IN_FLIGHT))
        return 0;
    ptrdiff_t count;
    do { /* nghttp3 asks only one stream, and sets it aside if it has nothing */
        self->starved = 0;
        count = nghttp3_conn_writev_stream(self->http, &offer->id, &offer->last, offer->parts, PARTS);
    } while (count == 0 && offer->id < 0 && self->starved);
    offer->count = (size_t)count;
    if (count > 0 && ngtcp2_conn_get_max_data_left(self->quic) == 0) { /* only the end of a stream needs no credit */
        offer->id = -1;
        offer->count = offer->last = 0;
    }
    return check_http(self, count);
}

static void offer_taken(Connection *self, const Offer *offer, size_t size) {
    Stream *stream = *slot_of(self, offer->id);
    if (check_http(self, nghttp3_conn_add_write_offset(self->http, offer->id, size)) || stream == NULL)
        return;
    size_t whole = 0;
    for (size_t i = 0; i < offer->count; i++)
        whole += offer->parts[i].len;
    note_written(self, stream, size, whole - size);
    if (offer->last && size == whole) {
        stream->finished = 1;
        self->responses++;
        self->completed++;
    }
}

/* The client has sent STOP_SENDING. */
static void offer_refused(Connection *self, const Offer *offer) {
    Stream *stream = *slot_of(self, offer->id);
    if (stream == NULL) {
        check_http(self, NGHTTP3_ERR_H3_CLOSED_CRITICAL_STREAM);
        return;
    }
    note_cancelled(self, stream);
    reset_stream(self, stream, NGHTTP3_H3_REQUEST_CANCELLED);
}

/* Fills one packet from any number of streams. Returns its size, or 0 if nothing can be sent now. */
static size_t write_packet(Connection *self, Ends *ends, uint8_t *packet) {
    ngtcp2_path path = path_of(ends);
    Offer offer;
    while (!self->over && next_offer(self, &offer) == 0) {
        uint32_t flags = NGTCP2_WRITE_STREAM_FLAG_MORE | (offer.last ? NGTCP2_WRITE_STREAM_FLAG_FIN : 0);
        ptrdiff_t taken = -1;
        ptrdiff_t size = ngtcp2_conn_writev_stream_versioned(self->quic, &path, NGTCP2_PKT_INFO_V1, NULL, packet, PACKET, &taken,
                                                             flags, offer.id, offer.parts, offer.count, self->server->now);
        if (taken >= 0)
            offer_taken(self, &offer, (size_t)taken);
        if (size == NGTCP2_ERR_STREAM_DATA_BLOCKED)
            nghttp3_conn_block_stream(self->http, offer.id);
        else if (size == NGTCP2_ERR_STREAM_SHUT_WR)
            offer_refused(self, &offer);
        else if (size != NGTCP2_ERR_WRITE_MORE)
            return check_quic(self, size) ? 0 : (size_t)size;
    }
    return 0;
}

/* The packets for one system call. BBR's quantum lasts only 1 ms, which is two packets at the speed of most clients.
 * Pacing keeps the rate, because it waits longer after a larger batch. */
static size_t batch_limit(Connection *self, size_t packet_size) {
    ngtcp2_conn_info info;
    ngtcp2_conn_get_conn_info_versioned(self->quic, NGTCP2_CONN_INFO_V1, &info);
    size_t burst = info.cwnd / packet_size * BURST_TIME / Py_MAX(info.min_rtt, 1);
    size_t quantum = ngtcp2_conn_get_send_quantum(self->quic) / packet_size;
    return Py_MAX(Py_MIN(quantum, BATCH), Py_MIN(burst, BURST_PACKETS));
}

/* Sends as many packets as pacing allows at once. If more may be ready, the connection gets another turn. */
static void write_batch(Connection *self) {
    Udp *udp = &self->server->udp;
    size_t usual = ngtcp2_conn_get_path_max_tx_udp_payload_size(self->quic);
    size_t most = batch_limit(self, usual), count = 0, size;
    Ends ends = self->ends;
    while ((size = write_packet(self, &ends, batch_end(udp))) > 0) {
        add_packet(udp, &ends, size, usual);
        if (++count >= most || udp->out.blocked) {
            wake(self);
            break;
        }
    }
    send_batch(udp);
    ngtcp2_conn_update_pkt_tx_time(self->quic, self->server->now);
}

static void send_close(Connection *self) {
    uint8_t packet[PACKET];
    Ends ends = self->ends;
    ngtcp2_path path = path_of(&ends);
    ptrdiff_t size = ngtcp2_conn_write_connection_close_versioned(self->quic, &path, NGTCP2_PKT_INFO_V1, NULL, packet,
                                                                  sizeof packet, &self->error, self->server->now);
    send_alone(&self->server->udp, &ends, packet, size);
}

/* Frees a connection that is over. If its last packet is lost, the client's next one gets a stateless reset. */
static void release(Connection *self) {
    Server *server = self->server;
    if (self->quic != NULL && !self->silent)
        send_close(self);
    if (self->established)
        report(self, GONE, 0, PyUnicode_FromString(self->reason));
    else
        server->handshakes--;
    nghttp3_conn_del(self->http);
    ngtcp2_conn_del(self->quic);
    if (self->tls != NULL)
        gnutls_deinit(self->tls);
    Py_CLEAR(self->certificates);
    for (int bucket = 0; bucket < BUCKETS; bucket++)
        while (self->buckets[bucket] != NULL)
            free_stream(self, self->buckets[bucket]);
    while (PySet_GET_SIZE(self->ids)) {
        PyObject *key = PySet_Pop(self->ids);
        if (PyDict_DelItem(server->by_id, key))
            python_failed(self);
        Py_DECREF(key);
    }
    leave_ring(&self->ready);
    leave_ring(&self->proved);
    remove_timer(&server->timers, &self->timer);
    self->server = NULL;
    self->quic = NULL;
    self->http = NULL;
    self->tls = NULL;
    Py_DECREF(self);
}

/* After the last GOAWAY, waits for all streams, also for those whose first packet is still missing. */
static void close_if_drained(Connection *self, uint64_t now) {
    if (self->closed < self->highest)
        self->close_at = NEVER;
    else if (self->close_at == NEVER)
        self->close_at = now + LINGER;
    else if (self->close_at <= now)
        end_with(self, NGHTTP3_H3_NO_ERROR, "", 0);
}

static void take_turn(Connection *self) {
    Server *server = self->server;
    leave_ring(&self->ready);
    if (self->ending)
        close_if_drained(self, server->now);
    if (!self->over && ngtcp2_conn_get_expiry(self->quic) <= server->now)
        check_quic(self, ngtcp2_conn_handle_expiry(self->quic, server->now));
    if (!self->over) {
        if (self->allowed - self->highest <= self->limits.max_streams / 2)
            allow_streams(self);
        write_batch(self);
        report_sent(self);
    }
    if (self->over) {
        release(self);
        return;
    }
    uint64_t due = ngtcp2_conn_get_expiry(self->quic);
    set_timer(&server->timers, &self->timer, Py_MIN(due, self->close_at));
}
