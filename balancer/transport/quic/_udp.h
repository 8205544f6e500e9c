/* Reads and writes the packets of a UDP socket in batches. An answer leaves from the address that the client chose.
 *
 * The kernel joins received packets of one size and path (UDP_GRO), and splits sent ones (UDP_SEGMENT).
 */
#include <netinet/udp.h>

enum { MESSAGES = 16, MESSAGE_BYTES = 65536 }; /* for one `recvmmsg`; only the pages in use occupy memory */
enum { PACKET = NGTCP2_MAX_PMTUD_UDP_PAYLOAD_SIZE };
enum { BATCH = 44 }; /* packets; so many fit into the 64 KiB of one `sendmsg` */

typedef union {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
} Address;

typedef struct {
    Address local, remote;
} Ends;

typedef struct {
    const uint8_t *bytes;
    size_t size;
    Ends ends;
} Packet;

typedef struct { /* has room for options that the owner of the socket has set, too */
    _Alignas(struct cmsghdr) char bytes[192];
} Control;

typedef struct {
    int descriptor, can_segment;
    Address bound;
    uint64_t packets_in, packets_out, bytes_in, bytes_out, send_errors;
    struct {
        struct mmsghdr messages[MESSAGES];
        struct iovec buffers[MESSAGES];
        Address senders[MESSAGES];
        Control controls[MESSAGES];
        int count, next;
        size_t at; /* in the message `next` */
        uint8_t *bytes;
    } in;
    struct { /* packets for one path. All but the last have the size `segment`. */
        Ends ends;
        size_t at, size, segment;
        char blocked; /* the bytes from `at` on wait for room in the socket */
        uint8_t bytes[BATCH * PACKET];
    } out;
} Udp;

static socklen_t address_size(const Address *address) {
    return address->any.sa_family == AF_INET ? sizeof address->v4 : sizeof address->v6;
}

static ngtcp2_path path_of(Ends *ends) {
    return (ngtcp2_path){{&ends->local.any, address_size(&ends->local)}, {&ends->remote.any, address_size(&ends->remote)}, NULL};
}

static int set_option(const Udp *udp, int level, int name, int value) {
    return setsockopt(udp->descriptor, level, name, &value, sizeof value);
}

/* Returns -1 and sets `errno` if the socket is unusable. Packets are never fragmented: ngtcp2 probes the path's MTU. */
static int open_udp(Udp *udp, int descriptor) {
    socklen_t size = sizeof udp->bound;
    udp->descriptor = descriptor;
    if (getsockname(descriptor, &udp->bound.any, &size) || set_option(udp, IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_PROBE))
        return -1;
    if (udp->bound.any.sa_family == AF_INET ? set_option(udp, IPPROTO_IP, IP_PKTINFO, 1)
                                            : set_option(udp, IPPROTO_IPV6, IPV6_RECVPKTINFO, 1)
                                                  || set_option(udp, IPPROTO_IPV6, IPV6_MTU_DISCOVER, IPV6_PMTUDISC_PROBE))
        return -1;
    udp->can_segment = set_option(udp, IPPROTO_UDP, UDP_SEGMENT, 0) == 0;
    set_option(udp, IPPROTO_UDP, UDP_GRO, 1); /* where this fails, packets arrive one by one */
    return (udp->in.bytes = malloc(MESSAGES * MESSAGE_BYTES)) == NULL ? -1 : 0;
}

/* ---- receiving */

static int has_packet(const Udp *udp) { return udp->in.next < udp->in.count; }

/* Returns the number of new messages, or -1 and sets `errno`. */
static int read_messages(Udp *udp) {
    for (int i = 0; i < MESSAGES; i++) {
        udp->in.buffers[i] = (struct iovec){udp->in.bytes + i * MESSAGE_BYTES, MESSAGE_BYTES};
        udp->in.messages[i].msg_hdr = (struct msghdr){.msg_name = &udp->in.senders[i], .msg_namelen = sizeof(Address),
                                                      .msg_iov = &udp->in.buffers[i], .msg_iovlen = 1,
                                                      .msg_control = &udp->in.controls[i], .msg_controllen = sizeof(Control)};
    }
    udp->in.next = 0;
    udp->in.count = recvmmsg(udp->descriptor, udp->in.messages, MESSAGES, MSG_DONTWAIT, NULL);
    return udp->in.count < 0 && (errno == EAGAIN || errno == EINTR) ? 0 : udp->in.count;
}

static Packet next_packet(Udp *udp) {
    struct mmsghdr *message = &udp->in.messages[udp->in.next];
    struct msghdr *header = &message->msg_hdr;
    Packet packet = {(uint8_t *)header->msg_iov->iov_base + udp->in.at, message->msg_len - udp->in.at,
                     {udp->bound, udp->in.senders[udp->in.next]}};
    for (struct cmsghdr *part = CMSG_FIRSTHDR(header); part != NULL; part = CMSG_NXTHDR(header, part)) {
        const void *value = CMSG_DATA(part);
        if (part->cmsg_level == IPPROTO_UDP && part->cmsg_type == UDP_GRO)
            packet.size = Py_MIN(packet.size, *(const unsigned int *)value);
        else if (part->cmsg_level == IPPROTO_IPV6 && part->cmsg_type == IPV6_PKTINFO)
            packet.ends.local.v6.sin6_addr = ((const struct in6_pktinfo *)value)->ipi6_addr;
        else if (part->cmsg_level == IPPROTO_IP && part->cmsg_type == IP_PKTINFO && udp->bound.any.sa_family == AF_INET)
            packet.ends.local.v4.sin_addr = ((const struct in_pktinfo *)value)->ipi_addr;
    }
    if ((udp->in.at += packet.size) == message->msg_len) {
        udp->in.at = 0;
        udp->in.next++;
    }
    udp->packets_in++;
    udp->bytes_in += packet.size;
    return packet;
}

/* ---- sending */

static void add_control(struct msghdr *header, int level, int type, const void *value, size_t size) {
    struct cmsghdr *part = (struct cmsghdr *)((char *)header->msg_control + header->msg_controllen);
    *part = (struct cmsghdr){.cmsg_len = CMSG_LEN(size), .cmsg_level = level, .cmsg_type = type};
    memcpy(CMSG_DATA(part), value, size);
    header->msg_controllen += CMSG_SPACE(size);
}

/* Returns 0 or the number of the error. */
static int send_message(Udp *udp, Ends *ends, uint8_t *bytes, size_t size, size_t segment) {
    Control control = {{0}};
    struct msghdr header = {.msg_name = &ends->remote, .msg_namelen = address_size(&ends->remote),
                            .msg_iov = &(struct iovec){bytes, size}, .msg_iovlen = 1, .msg_control = &control};
    if (ends->local.any.sa_family == AF_INET) {
        struct in_pktinfo source = {.ipi_spec_dst = ends->local.v4.sin_addr};
        add_control(&header, IPPROTO_IP, IP_PKTINFO, &source, sizeof source);
    } else {
        struct in6_pktinfo source = {.ipi6_addr = ends->local.v6.sin6_addr};
        add_control(&header, IPPROTO_IPV6, IPV6_PKTINFO, &source, sizeof source);
    }
    if (size > segment)
        add_control(&header, IPPROTO_UDP, UDP_SEGMENT, &(uint16_t){(uint16_t)segment}, sizeof(uint16_t));
    if (sendmsg(udp->descriptor, &header, MSG_DONTWAIT) < 0)
        return errno;
    udp->packets_out += (size + segment - 1) / segment;
    udp->bytes_out += size;
    return 0;
}

/* Sends a packet that need not wait for room, because the client would ask again. `size` may be an error of ngtcp2. */
static void send_alone(Udp *udp, Ends *ends, uint8_t *bytes, ptrdiff_t size) {
    if (size > 0 && send_message(udp, ends, bytes, (size_t)size, (size_t)size))
        udp->send_errors++;
}

/* Sends the batch, or sets `blocked`. After other errors, packets count as lost, and QUIC repeats their content. */
static void send_batch(Udp *udp) {
    for (int together = udp->can_segment; udp->out.at < udp->out.size;) {
        size_t left = udp->out.size - udp->out.at, size = together ? left : Py_MIN(left, udp->out.segment);
        int error = send_message(udp, &udp->out.ends, udp->out.bytes + udp->out.at, size, udp->out.segment);
        if ((udp->out.blocked = error == EAGAIN))
            return;
        if (error && size > udp->out.segment) {
            together = 0; /* some routes cannot segment, for example through IPsec */
        } else {
            udp->send_errors += error && error != EMSGSIZE; /* a probe may well be too large */
            udp->out.at += size;
        }
    }
    udp->out.at = udp->out.size = 0;
}

static uint8_t *batch_end(Udp *udp) { return udp->out.bytes + udp->out.size; }

/* Adds the packet that was written at `batch_end`. `usual` is the size of a full packet on its path. */
static void add_packet(Udp *udp, const Ends *ends, size_t size, size_t usual) {
    const uint8_t *packet = batch_end(udp);
    if (udp->out.size && (size > udp->out.segment || memcmp(ends, &udp->out.ends, sizeof *ends))) {
        send_batch(udp);
        if (udp->out.blocked)
            return; /* this packet is lost; it is usually a probe */
        memmove(udp->out.bytes, packet, size);
    }
    if (udp->out.size == 0) {
        udp->out.ends = *ends;
        udp->out.segment = size;
    }
    udp->out.size += size;
    if (size != usual)
        send_batch(udp);
}
