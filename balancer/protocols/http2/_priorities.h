/* The order in which a client wants its responses (RFC 9218).
 *
 * libnghttp2 sends responses by urgency. Responses of the same urgency are sent one after the other, or interleaved if
 * they are incremental. We treat a request without a priority as incremental. Otherwise one long download would block
 * all other responses, which clients without priorities, such as proxies, do not expect.
 *
 * We read PRIORITY_UPDATE frames ourselves. In libnghttp2 1.48 to 1.60, such a frame for a request that has not arrived
 * yet leads to the use of freed memory. Versions before 1.48 use only the priorities of RFC 7540.
 *
 * `_nghttp2.h` must be included first.
 */
#include <string.h>

enum { EARLY = 8 }; /* priorities that are kept for requests that have not arrived yet */

typedef struct {
    uint8_t frame[64]; /* the content of the PRIORITY_UPDATE frame that arrives; useful ones are shorter */
    size_t size;
    struct {
        int32_t id;
        nghttp2_extpri priority;
    } early[EARLY];
    unsigned int replaced; /* how often a new entry has replaced the oldest entry of `early` */
} Priorities;

/* Reads members such as "u=1, i". Unknown members and parameters mean nothing. */
static void read_priority(nghttp2_extpri *priority, const uint8_t *value, size_t size) {
    const char *at = (const char *)value, *last = at + size;
    while (at < last) {
        const char *comma = memchr(at, ',', (size_t)(last - at)), *end = comma == NULL ? last : comma;
        while (at < end && (*at == ' ' || *at == '\t'))
            at++;
        const char *parameters = memchr(at, ';', (size_t)(end - at));
        size_t length = (size_t)((parameters == NULL ? end : parameters) - at);
        while (length && (at[length - 1] == ' ' || at[length - 1] == '\t'))
            length--;
        if (length == 3 && at[0] == 'u' && at[1] == '=' && at[2] >= '0' && at[2] <= '7')
            priority->urgency = (uint32_t)(at[2] - '0');
        else if (length == 1 && at[0] == 'i')
            priority->inc = 1;
        else if (length == 4 && memcmp(at, "i=?", 3) == 0)
            priority->inc = at[3] == '1';
        at = comma == NULL ? last : comma + 1;
    }
}

/* Keeps the priority of a request that has not arrived yet. */
static void keep_early_priority(Priorities *all, int32_t id, nghttp2_extpri priority) {
    unsigned int place = 0;
    while (place < EARLY && all->early[place].id != id)
        place++;
    if (place == EARLY)
        place = all->replaced++ % EARLY;
    all->early[place].id = id;
    all->early[place].priority = priority;
}

/* Returns the priority of a new request. A frame that arrived earlier counts more than `field`, its header field. */
static nghttp2_extpri first_priority(const Priorities *all, int32_t id, nghttp2_extpri field) {
    for (int i = 0; i < EARLY; i++)
        if (all->early[i].id == id)
            return all->early[i].priority;
    return field;
}
