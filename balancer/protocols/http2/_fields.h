/* The header and trailer fields that we send, read from lines of HTTP/1.1.
 *
 * `Python.h` and `_nghttp2.h` must be included first.
 */
enum { FEW = 64 };

/* Fields for libnghttp2, made from lines such as "Name: value\r\n". They point into these lines. libnghttp2 copies them,
 * and makes the names lower case. */
typedef struct {
    nghttp2_nv few[FEW], *all;
    size_t count;
    size_t end; /* the offset behind the last line */
} Fields;

static void free_fields(Fields *fields) {
    if (fields->all != fields->few)
        free(fields->all);
}

/* Whether a name equals `text` in upper or lower case. `text` has only small letters and hyphens. */
static int is_same_name(const uint8_t *name, const char *text, size_t size) {
    for (size_t at = 0; at < size; at++)
        if ((name[at] | 32) != text[at]) /* only a CR would pass for a hyphen, and no name has one */
            return 0;
    return 1;
}

#define IS_NAMED(field, text) ((field)->namelen == sizeof(text) - 1 && is_same_name((field)->name, text, sizeof(text) - 1))

/* Whether a field concerns only an HTTP/1.1 connection (RFC 9113 section 8.2.2). */
static int is_of_connection(const nghttp2_nv *field) {
    return IS_NAMED(field, "connection") || IS_NAMED(field, "transfer-encoding") || IS_NAMED(field, "keep-alive")
           || IS_NAMED(field, "upgrade") || IS_NAMED(field, "proxy-connection");
}

/* Whether the value differs in each message. Such values would push useful entries out of the compression table, and
 * libnghttp2 would compare each new value with all of them. */
static int is_unique(const nghttp2_nv *field) {
    return IS_NAMED(field, "x-request-id") || IS_NAMED(field, "grpc-timeout") || IS_NAMED(field, "traceparent");
}

/* Lines to leave out: `spans` is a sorted list of pairs, or NULL. Each pair begins with the offset of the CR LF before a
 * line. `next` is the first pair that was not reached yet. */
typedef struct {
    PyObject *spans;
    Py_ssize_t next;
} Cuts;

/* Whether the line after the CR LF at the offset `start` is left out. */
static int is_cut(Cuts *cuts, Py_ssize_t start) {
    for (; cuts->spans != NULL && cuts->next < PyList_GET_SIZE(cuts->spans); cuts->next++) {
        PyObject *span = PyList_GET_ITEM(cuts->spans, cuts->next);
        PyObject *first = PyTuple_Check(span) && PyTuple_GET_SIZE(span) ? PyTuple_GET_ITEM(span, 0) : span;
        Py_ssize_t offset = PyLong_Check(first) ? PyLong_AsSsize_t(first) : -1;
        if (offset >= start)
            return offset == start;
    }
    return 0;
}

/* Makes room for one more field, and for all lines from `at` to `end`. */
static int enlarge(Fields *fields, const char *at, const char *end) {
    size_t most = FEW + 1;
    for (; at < end; at++)
        most += *at == '\r';
    if ((fields->all = malloc(most * sizeof(nghttp2_nv))) == NULL) {
        PyErr_NoMemory();
        return -1;
    }
    memcpy(fields->all, fields->few, sizeof fields->few);
    return 0;
}

/* Reads the lines in `text` from the offset `from` up to an empty line or the end, without those in `spans` (see Cuts).
 * `reserved` entries are left free at the beginning. */
static int read_fields(Fields *fields, const char *text, size_t from, size_t size, size_t reserved, PyObject *spans) {
    Cuts cuts = {spans, 0};
    fields->all = fields->few;
    fields->count = reserved;
    const char *at = text + from, *end = at + size;
    while (at < end && *at != '\r') {
        const char *name = at, *stop = memchr(at, '\r', (size_t)(end - at));
        const char *colon = stop == NULL ? NULL : memchr(at, ':', (size_t)(stop - at));
        if (colon == NULL || colon == name) {
            free_fields(fields);
            PyErr_SetString(PyExc_ValueError, "a header field has no name, no colon or no line end");
            return -1;
        }
        const char *value = colon + 1, *value_end = stop;
        while (value < value_end && (*value == ' ' || *value == '\t'))
            value++;
        while (value_end > value && (value_end[-1] == ' ' || value_end[-1] == '\t'))
            value_end--;
        at = stop + 2;
        nghttp2_nv field = {.name = (uint8_t *)name,
                            .value = (uint8_t *)value,
                            .namelen = (size_t)(colon - name),
                            .valuelen = (size_t)(value_end - value)};
        if (is_of_connection(&field) || is_cut(&cuts, name - text - 2))
            continue;
        if (is_unique(&field))
            field.flags = FIELD_NO_INDEX;
        if (fields->count == FEW && enlarge(fields, at, end))
            return -1;
        fields->all[fields->count++] = field;
    }
    fields->end = (size_t)(at - text);
    return 0;
}

static inline Py_ssize_t refuse_head(void) {
    PyErr_SetString(PyExc_ValueError, "the head of a response needs a status line and an empty line");
    return -1;
}

/* Reads the head of a response, with `:status` as its first field. Returns its size, since content may follow, or -1. */
static inline Py_ssize_t read_response_head(Fields *fields, PyObject *bytes, PyObject *spans) {
    const char *head = PyBytes_AS_STRING(bytes);
    size_t size = (size_t)PyBytes_GET_SIZE(bytes);
    const char *lines = memchr(head, '\n', size);
    if (lines == NULL || lines - head < 13 || lines[-1] != '\r' || memcmp(head, "HTTP/1.", 7) != 0 || head[8] != ' ')
        return refuse_head();
    size_t from = (size_t)(lines + 1 - head);
    if (read_fields(fields, head, from, size - from, 1, spans))
        return -1;
    if (fields->end + 2 > size || memcmp(head + fields->end - 2, "\r\n\r\n", 4) != 0) {
        free_fields(fields);
        return refuse_head();
    }
    fields->all[0] = (nghttp2_nv){.name = (uint8_t *)":status", .value = (uint8_t *)head + 9, .namelen = 7, .valuelen = 3};
    return (Py_ssize_t)fields->end + 2;
}

static inline int is_interim(const Fields *response) { return response->all[0].value[0] == '1'; }
