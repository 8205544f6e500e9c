/* Checks whether a client may still send a frame on its stream.
 *
 * libnghttp2 forgets closed streams, and then ignores further frames for them. That is right for streams that the
 * server has reset, because the client may not know it yet. But two cases are errors of the client: it sends frames
 * after it has ended the stream, or it uses a stream number that it has skipped (RFC 9113 sections 5.1 and 5.1.1). To
 * detect both, we keep two bits for each of the last 64 streams.
 *
 * `_nghttp2.h` must be included first.
 */
#include <string.h>

enum { PREFACE_SIZE = 24, HEADER_SIZE = 9, REMEMBERED = 64 };

typedef struct {
    uint8_t header[HEADER_SIZE]; /* the header of the next frame */
    size_t known;                /* bytes of this header that have arrived */
    size_t skipped;              /* bytes before the next header: the preface, or the content of a frame */
    int in_head;                 /* a CONTINUATION frame must follow, which libnghttp2 checks */
    int32_t newest;              /* the highest number of a stream, or -1 */
    uint64_t ended;              /* bit n: the client has ended the stream `newest - 2 * n` */
    uint64_t unused;             /* bit n: the client has skipped that stream number */
} FrameOrder;

static const FrameOrder FIRST_FRAME = {.skipped = PREFACE_SIZE, .newest = -1};

/* Begins a stream with a higher number than all others. */
static void note_new_stream(FrameOrder *order, int32_t id) {
    uint32_t steps = ((uint32_t)id - (uint32_t)order->newest) / 2;
    order->newest = id;
    order->ended = steps < REMEMBERED ? order->ended << steps : 0;
    order->unused = steps < REMEMBERED ? order->unused << steps | ((UINT64_C(1) << steps) - 2) : ~UINT64_C(1);
}

/* Returns an error code if the client may not send this frame, or 0. */
static int check_frame(FrameOrder *order, uint8_t type, uint8_t flags, int32_t id) {
    int in_head = order->in_head;
    if (in_head || type == FRAME_HEADERS)
        order->in_head = !(flags & FLAG_END_HEADERS);
    if (in_head)
        return 0;
    if (type == FRAME_PRIORITY && id == 0)
        return CODE_PROTOCOL_ERROR;
    if ((type != FRAME_HEADERS && type != FRAME_DATA && type != FRAME_RST_STREAM) || id % 2 == 0)
        return 0;
    if (id > order->newest) {
        if (type != FRAME_HEADERS)
            return 0; /* libnghttp2 refuses it */
        note_new_stream(order, id);
    }
    int32_t age = (order->newest - id) / 2;
    if (age >= REMEMBERED)
        return 0;
    uint64_t stream = UINT64_C(1) << age;
    if (type != FRAME_RST_STREAM && order->unused & stream)
        return CODE_PROTOCOL_ERROR;
    if (type != FRAME_RST_STREAM && order->ended & stream)
        return CODE_STREAM_CLOSED;
    if (type == FRAME_RST_STREAM || flags & FLAG_END_STREAM)
        order->ended |= stream;
    return 0;
}

/* Whether the bytes so far end in the middle of a head. */
static int is_within_head(const FrameOrder *order) {
    uint8_t type = order->header[3];
    return order->in_head || (order->skipped && (type == FRAME_HEADERS || type == FRAME_CONTINUATION));
}

/* Returns how many of the received bytes libnghttp2 may read: all bytes before the first frame that the client may not
 * send, but at most those of `most` frames. `code` becomes the error code for that frame, or 0 if there is none. */
static size_t before_fault(FrameOrder *order, const uint8_t *bytes, size_t size, int most, int *code) {
    const uint8_t *header = order->header;
    size_t at = 0;
    *code = 0;
    while (at < size) {
        size_t left = size - at, begin = at;
        if (order->skipped) {
            size_t part = order->skipped < left ? order->skipped : left;
            order->skipped -= part;
            at += part;
            continue;
        }
        if (order->known == 0 && most-- == 0)
            return at;
        size_t missing = HEADER_SIZE - order->known, part = missing < left ? missing : left;
        memcpy(order->header + order->known, bytes + at, part);
        order->known += part;
        at += part;
        if (part < missing)
            break;
        order->known = 0;
        order->skipped = (size_t)header[0] << 16 | (size_t)header[1] << 8 | header[2];
        uint32_t id = (uint32_t)(header[5] & 127) << 24 | (uint32_t)header[6] << 16 | (uint32_t)header[7] << 8 | header[8];
        *code = check_frame(order, header[3], header[4], (int32_t)id);
        if (*code)
            return begin;
    }
    return size;
}
