/* The header and trailer fields that we send, read from lines of HTTP/1.1.
 *
 * `Python.h` and `_nghttp2.h` must be included first.
 */
/* Fields for libnghttp2, made from lines such as "Name: value\r\n". `names` is a copy of the lines, whose names become
 * lower case. */
typedef struct {
    nghttp2_nv few[64], *all;
    char little[4096], *names;
    size_t count;
} Fields;

static void free_fields(Fields *fields) {
    if (fields->all != fields->few)
        free(fields->all);
    if (fields->names != fields->little)
        free(fields->names);
}

/* Whether a field concerns only an HTTP/1.1 connection (RFC 9113 section 8.2.2). */
static int is_of_connection(const char *name, size_t size) {
#define IS(text) (size == sizeof(text) - 1 && memcmp(name, text, sizeof(text) - 1) == 0)
    return IS("connection") || IS("transfer-encoding") || IS("keep-alive") || IS("upgrade") || IS("proxy-connection");
#undef IS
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

/* Reads the lines in `text` from the offset `from` up to an empty line or the end, without those in `spans` (see Cuts).
 * `reserved` entries are left free at the beginning. */
static int read_fields(Fields *fields, const char *text, size_t from, size_t size, size_t reserved, PyObject *spans) {
    const char *lines = text + from;
    Cuts cuts = {spans, 0};
    size_t most = reserved;
    for (const char *at = lines; (at = memchr(at, '\n', (size_t)(lines + size - at))) != NULL; at++)
        most++;
    fields->all = most <= 64 ? fields->few : malloc(most * sizeof(nghttp2_nv));
    fields->names = size <= sizeof fields->little ? fields->little : malloc(size);
    fields->count = reserved;
    if (fields->all == NULL || fields->names == NULL) {
        free_fields(fields);
        PyErr_NoMemory();
        return -1;
    }
    memcpy(fields->names, lines, size);
    char *at = fields->names, *end = at + size;
    while (at < end && *at != '\r') {
        char *name = at;
        for (; at < end && *at != ':' && *at != '\r'; at++)
            if (*at >= 'A' && *at <= 'Z')
                *at |= 32;
        char *stop = at < end ? memchr(at, '\r', (size_t)(end - at)) : NULL;
        if (stop == NULL || stop == at || at == name) {
            free_fields(fields);
            PyErr_SetString(PyExc_ValueError, "a header field has no name, no colon or no line end");
            return -1;
        }
        size_t name_size = (size_t)(at - name);
        char *value = at + 1, *value_end = stop;
        while (value < value_end && (*value == ' ' || *value == '\t'))
            value++;
        while (value_end > value && (value_end[-1] == ' ' || value_end[-1] == '\t'))
            value_end--;
        at = stop + 2;
        if (!is_of_connection(name, name_size) && !is_cut(&cuts, (Py_ssize_t)from + (name - fields->names) - 2))
            fields->all[fields->count++] = (nghttp2_nv){.name = (uint8_t *)name,
                                                        .value = (uint8_t *)value,
                                                        .namelen = name_size,
                                                        .valuelen = (size_t)(value_end - value)};
    }
    return 0;
}
