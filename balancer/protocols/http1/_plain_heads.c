/* The compiled parsers of balancer/protocols/http1/plain_heads.py. They read a plain head in one pass, and return None for any
 * other head.
 *
 * Their specification is in Python: tests/support/samples/plain_heads_twins.py, and head_end_twin in plain_heads.py. For any
 * bytes, the functions here return the same as the Python functions. Tests compare them.
 *
 * No other parser reads a plain head. So the parsers here check each byte, and accept less than llhttp does.
 *
 *   - The parsers read bytes through pointers and do not check a length at each step. Before a loop starts, the head is
 *     known to end with CR LF CR LF, and every loop stops at a CR. So no loop can leave the head. `last` points to the
 *     first of these four bytes.
 *   - Only the results are copied.
 *   - If a function returns NULL to Python, it has raised an exception.
 *   - The module has no state, so any number of threads and interpreters may use it at the same time.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <string.h>

#include "_byte_pairs.h"

#define REQUEST_ID_BYTES 128
#define LENGTH_DIGITS 18    /* 10**18 - 1 fits into 64 bits */
#define SHORTEST_HEAD 17    /* "HTTP/1.1 204 " and two CRLF */
#define RESPONSE_FIELDS 200 /* HEADER_COUNT in response.py */

typedef const unsigned char *Bytes;

/* For each byte of a field name: the byte in lower case, with "-" for "_". 0 if a name cannot contain the byte
 * (RFC 9110 section 5.6.2). */
#define SAME(byte) [byte] = byte
#define LETTER(upper, lower) [upper] = lower, [lower] = lower
static const char NAME_BYTE[256] = {
    SAME('!'), SAME('#'), SAME('$'), SAME('%'), SAME('&'), SAME('\''), SAME('*'), SAME('+'), SAME('-'), SAME('.'),
    SAME('^'), ['_'] = '-', SAME('`'), SAME('|'), SAME('~'),
    SAME('0'), SAME('1'), SAME('2'), SAME('3'), SAME('4'), SAME('5'), SAME('6'), SAME('7'), SAME('8'), SAME('9'),
    LETTER('A', 'a'), LETTER('B', 'b'), LETTER('C', 'c'), LETTER('D', 'd'), LETTER('E', 'e'), LETTER('F', 'f'),
    LETTER('G', 'g'), LETTER('H', 'h'), LETTER('I', 'i'), LETTER('J', 'j'), LETTER('K', 'k'), LETTER('L', 'l'),
    LETTER('M', 'm'), LETTER('N', 'n'), LETTER('O', 'o'), LETTER('P', 'p'), LETTER('Q', 'q'), LETTER('R', 'r'),
    LETTER('S', 's'), LETTER('T', 't'), LETTER('U', 'u'), LETTER('V', 'v'), LETTER('W', 'w'), LETTER('X', 'x'),
    LETTER('Y', 'y'), LETTER('Z', 'z'),
};

enum kind {
    ORDINARY, /* sent on as it was received */
    HOST,
    REQUEST_ID,
    CONNECTION,
    KEEP_ALIVE,
    LENGTH,
    TRANSFER_ENCODING,
    TE,
    DATE,
    AUTHORIZATION,
    OF_PROXY,        /* a proxy in front describes the client or itself */
    NOT_IN_REQUESTS, /* a request with such a field is not plain */
    NOT_PLAIN,       /* no head with such a field is plain */
};

/* Whether a name begins with `text`, which is in lower case. In the name, "_" counts as "-". */
static int begins_with(Bytes name, const char *text, size_t length) {
    for (size_t i = 0; i < length; i++)
        if (NAME_BYTE[name[i]] != text[i])
            return 0;
    return 1;
}

/* Returns the kind of the field with this name. */
static inline Py_ALWAYS_INLINE enum kind classify(Bytes name, size_t length) {
#define IS(text) begins_with(name, text, sizeof(text) - 1)
    if (length >= sizeof("x-forwarded-") - 1 && IS("x-forwarded-"))
        return OF_PROXY;
    switch (length) {
    case 2: return IS("te") ? TE : ORDINARY;
    case 3: return IS("via") ? OF_PROXY : ORDINARY;
    case 4: return IS("host") ? HOST : IS("date") ? DATE : ORDINARY;
    case 6: return IS("expect") ? NOT_IN_REQUESTS : ORDINARY;
    case 7: return IS("upgrade") ? NOT_PLAIN : ORDINARY;
    case 8: return IS("cdn-loop") || IS("x-scheme") ? OF_PROXY : ORDINARY;
    case 9: return IS("forwarded") || IS("x-real-ip") || IS("client-ip") ? OF_PROXY : ORDINARY;
    case 10: return IS("connection") ? CONNECTION : IS("keep-alive") ? KEEP_ALIVE : IS("x-sendfile") ? NOT_PLAIN : ORDINARY;
    case 11: return IS("x-client-ip") || IS("x-forwarded") ? OF_PROXY : ORDINARY;
    case 12: return IS("x-request-id") ? REQUEST_ID
                    : IS("max-forwards") ? NOT_IN_REQUESTS : IS("x-url-scheme") ? OF_PROXY : ORDINARY;
    case 13: return IS("authorization") ? AUTHORIZATION
                    : IS("forwarded-for") || IS("x-rewrite-url") ? OF_PROXY : ORDINARY;
    case 14: return IS("content-length") ? LENGTH : IS("x-original-url") || IS("true-client-ip") ? OF_PROXY : ORDINARY;
    case 15: return IS("front-end-https") || IS("x-original-host") || IS("x-proxied-https") ? OF_PROXY : ORDINARY;
    case 16: return IS("proxy-connection") || IS("x-accel-redirect") ? NOT_PLAIN : ORDINARY;
    case 17: return IS("transfer-encoding") ? TRANSFER_ENCODING : ORDINARY;
    case 19: return IS("proxy-authorization") ? AUTHORIZATION : IS("x-cluster-client-ip") ? OF_PROXY : ORDINARY;
    default: return ORDINARY;
    }
#undef IS
}

/* One field line. */
typedef struct {
    enum kind kind;
    int underscored; /* the name has a "_", and is not ORDINARY */
    Bytes start;     /* the CRLF in front of the line */
    Bytes colon;
    Bytes value;     /* without the whitespace around it */
    Bytes value_end;
    Bytes end;       /* the CRLF behind the line */
} Line;

/* Reads the line after the CRLF at `start`, which is before `last`. Returns 0 if it is not a field line. */
static inline Py_ALWAYS_INLINE int read_line(Bytes start, Bytes last, Line *line) {
    Bytes name = start + 2, at = name;

    while (NAME_BYTE[*at] != 0)
        at++;
    size_t length = (size_t)(at - name);
    if (length == 0 || *at != ':')
        return 0;
    line->kind = classify(name, length);
    line->underscored = line->kind != ORDINARY && memchr(name, '_', length) != NULL;
    line->start = start;
    line->colon = at++;
    line->end = memchr(at, '\r', (size_t)(last - at) + 1); /* never NULL: `last` is a CR */
    if (line->end[1] != '\n')
        return 0;
    while (*at == ' ' || *at == '\t')
        at++;
    line->value = at;
    for (at = line->end; at > line->value && (at[-1] == ' ' || at[-1] == '\t'); at--)
        ;
    line->value_end = at;
    return 1;
}

/* Whether there is one space in front of the value, and none behind it. Nearly all programs write this form, and all
 * programs read it in the same way. */
static int has_usual_form(const Line *line) {
    return line->value == line->colon + 2 && line->colon[1] == ' ' && line->value_end == line->end;
}

/* Whether the line has the usual form and this value, in upper or lower case. */
static int has_value(const Line *line, const char *value) {
    Py_ssize_t length = (Py_ssize_t)strlen(value);

    return has_usual_form(line) && line->end - line->value == length
           && PyOS_strnicmp((const char *)line->value, value, length) == 0;
}

/* Whether an Authorization field uses a scheme that logs in the whole connection (NTLM or Negotiate). */
static int is_login(const Line *line) {
    return line->value_end - line->value >= 4
           && (PyOS_strnicmp((const char *)line->value, "ntlm", 4) == 0
               || PyOS_strnicmp((const char *)line->value, "nego", 4) == 0);
}

static int is_request_id(const Line *line) {
    Py_ssize_t length = line->value_end - line->value;

    for (Bytes at = line->value; at < line->value_end; at++) {
        unsigned char c = *at; /* "-" to ":" are the hyphen, the dot, the slash, the digits and the colon */
        if (!((c >= '-' && c <= ':') || (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z') || c == '_' || c == '+'
              || c == '='))
            return 0;
    }
    return length >= 1 && length <= REQUEST_ID_BYTES;
}

/* Returns the number in a Content-Length line, or -1 if the line does not have exactly the form that we would write. */
static long long canonical_length(const Line *line) {
    long long number = 0;
    Py_ssize_t digits = line->value_end - line->value;

    if (!has_usual_form(line) || digits < 1 || digits > LENGTH_DIGITS || (digits > 1 && *line->value == '0'))
        return -1;
    for (Bytes at = line->value; at < line->value_end; at++) {
        if (*at < '0' || *at > '9')
            return -1;
        number = number * 10 + (*at - '0');
    }
    return number;
}

/* A field line that is not sent on. */
typedef struct {
    Bytes start, end;
} Cut;

/* What was found in the fields of a head. */
typedef struct {
    unsigned seen;    /* one bit for each kind that a plain head has at most once */
    Line host;
    Line request_id;
    int keep_alive;   /* the option in Connection, or -1 if there is none */
    long long length; /* CHUNKED, or the number in Content-Length */
    int has_date;
    int proxy_count;  /* of the lines OF_PROXY */
    Bytes first_of_proxy;
    int cut_count;
    Cut cuts[3];      /* Connection, Keep-Alive, and one of TE and Transfer-Encoding */
} Fields;

#define CHUNKED (-1) /* as in message.py */

/* Whether this is the first field of its kind. */
static int is_first(enum kind kind, Fields *fields) {
    unsigned before = fields->seen;

    fields->seen |= 1u << kind;
    return fields->seen != before;
}

/* Marks the field for removal. Returns 0 if the head already had a field of this kind. */
static int cut(const Line *line, Fields *fields) {
    if (!is_first(line->kind, fields))
        return 0;
    fields->cuts[fields->cut_count++] = (Cut){line->start, line->end};
    return 1;
}

/* Reads one field. Returns 0 if this field makes the head not plain. */
static int read_field(const Line *line, int is_request, Fields *fields) {
    switch (line->kind) {
    case ORDINARY: return 1;
    case HOST:
        fields->host = *line;
        return !is_request || (is_first(HOST, fields) && line->value < line->value_end);
    case REQUEST_ID:
        fields->request_id = *line;
        return !is_request || (is_first(REQUEST_ID, fields) && is_request_id(line));
    case CONNECTION:
        fields->keep_alive = has_value(line, "keep-alive");
        return (fields->keep_alive || has_value(line, "close")) && cut(line, fields);
    case KEEP_ALIVE: return cut(line, fields);
    case LENGTH:
        fields->length = canonical_length(line);
        return fields->length >= 0 && is_first(LENGTH, fields);
    case TRANSFER_ENCODING: /* a head with both this field and Content-Length is not plain */
        fields->length = CHUNKED;
        return !is_request && has_value(line, "chunked") && is_first(LENGTH, fields) && cut(line, fields);
    case TE: return is_request && has_value(line, "trailers") && cut(line, fields);
    case DATE: fields->has_date = 1; return 1;
    case AUTHORIZATION: return !is_request || !is_login(line);
    case OF_PROXY:
        if (fields->proxy_count++ == 0)
            fields->first_of_proxy = line->start;
        return 1;
    case NOT_IN_REQUESTS: return !is_request;
    case NOT_PLAIN: break;
    }
    return 0;
}

/* Reads the field lines between the CRLF at `start` and the CRLF at `last`. Returns 0 if the head is not plain. */
static int read_fields(Bytes start, Bytes last, Py_ssize_t most, int is_request, Fields *fields) {
    Line line;
    Py_ssize_t count = 0;

    *fields = (Fields){.keep_alive = -1};
    for (Bytes at = start; at != last; at = line.end) {
        if (count++ >= most || !read_line(at, last, &line))
            return 0;
        if (!line.underscored) {
            if (!read_field(&line, is_request, fields))
                return 0;
        } else if (is_request && line.kind != AUTHORIZATION) {
            return 0; /* backends may read "_" as "-" */
        }
    }
    return 1;
}

/* A vector of gcc and clang. A comparison sets all bits of the bytes for which it is true. */
typedef unsigned char Block __attribute__((vector_size(16)));

static inline Block forbidden_bytes(Bytes at) {
    Block c, before;

    memcpy(&c, at, sizeof c);
    memcpy(&before, at - 1, sizeof before);
    Block controls = (Block)((c & 0xe0) == 0) | (Block)(c == 0x7f);
    Block allowed = (Block)(c == '\t') | (Block)(c == '\r') | ((Block)(c == '\n') & (Block)(before == '\r'));
    return controls ^ allowed;
}

/* Whether all bytes are allowed in a head, which must be longer than a Block. The only allowed control characters are
 * tab, CR, and LF after a CR. The first byte is not checked. */
static int is_text(Bytes head, Py_ssize_t size) {
    Bytes last = head + size - sizeof(Block);
    Block wrong = forbidden_bytes(last);

    for (Bytes at = head + 1; at < last; at += sizeof(Block))
        wrong |= forbidden_bytes(at);
    return memcmp(&wrong, &(Block){0}, sizeof wrong) == 0;
}

/* Returns where the CR LF CR LF at the end of the head begins. Returns NULL if it is missing, or if the head contains a
 * byte that no head may contain. */
static Bytes find_last(Bytes head, Py_ssize_t size) {
    if (size < SHORTEST_HEAD || memcmp(head + size - 4, "\r\n\r\n", 4) != 0 || !is_text(head, size))
        return NULL;
    return head + size - 4;
}

/* Returns a tuple that takes over the references to the items. If an item is NULL, its creation has raised an
 * exception, and the result is NULL, too. */
static PyObject *tuple_of(PyObject *const *items, Py_ssize_t count) {
    PyObject *tuple = PyTuple_New(count);
    int failed = tuple == NULL;

    for (Py_ssize_t i = 0; i < count; i++) {
        failed |= items[i] == NULL;
        if (tuple == NULL)
            Py_XDECREF(items[i]);
        else
            PyTuple_SET_ITEM(tuple, i, items[i]);
    }
    if (failed)
        Py_CLEAR(tuple);
    return tuple;
}

/* Returns the offsets of the lines to remove, as a list of (start, end). */
static PyObject *cuts_of(Bytes head, const Fields *fields) {
    PyObject *cuts = PyList_New(fields->cut_count);

    for (int i = 0; cuts != NULL && i < fields->cut_count; i++) {
        PyObject *offsets[] = {
            PyLong_FromSsize_t(fields->cuts[i].start - head),
            PyLong_FromSsize_t(fields->cuts[i].end - head),
        };
        PyObject *span = tuple_of(offsets, 2);
        if (span == NULL)
            Py_CLEAR(cuts);
        else
            PyList_SET_ITEM(cuts, i, span);
    }
    return cuts;
}

static PyObject *bytes_between(Bytes start, Bytes end) {
    return PyBytes_FromStringAndSize((const char *)start, end - start);
}

static PyObject *lower_name(const Line *line) {
    Bytes name = line->start + 2;
    PyObject *lower = PyBytes_FromStringAndSize(NULL, line->colon - name);

    for (Py_ssize_t i = 0; lower != NULL && i < line->colon - name; i++)
        PyBytes_AS_STRING(lower)[i] = NAME_BYTE[name[i]];
    return lower;
}

/* Returns the lines OF_PROXY of a plain request, as a list of (name, start, end, value). */
static PyObject *proxy_lines_of(Bytes head, Bytes last, const Fields *fields) {
    PyObject *lines = PyList_New(0);
    Line line = {.end = fields->first_of_proxy};

    while (lines != NULL && PyList_GET_SIZE(lines) < fields->proxy_count && read_line(line.end, last, &line)) {
        if (line.kind != OF_PROXY)
            continue;
        PyObject *items[] = {
            lower_name(&line),
            PyLong_FromSsize_t(line.start - head),
            PyLong_FromSsize_t(line.end - head),
            bytes_between(line.value, line.value_end),
        };
        PyObject *entry = tuple_of(items, 4);
        if (entry == NULL || PyList_Append(lines, entry) < 0)
            Py_CLEAR(lines);
        Py_XDECREF(entry);
    }
    return lines;
}

/* Whether the method is one of those that nearly all requests have. */
static int is_usual_method(Bytes method, Py_ssize_t length) {
#define IS(text) (length == sizeof(text) - 1 && memcmp(method, text, sizeof(text) - 1) == 0)
    return IS("GET") || IS("POST") || IS("HEAD") || IS("PUT") || IS("PATCH") || IS("DELETE") || IS("OPTIONS");
#undef IS
}

static int is_hex(unsigned char c) {
    return (c >= '0' && c <= '9') || (c >= 'A' && c <= 'F') || (c >= 'a' && c <= 'f');
}

/* Whether the "%" at `at` is followed by two hexadecimal digits other than 00. */
static int is_plain_escape(Bytes at) {
    return is_hex(at[1]) && is_hex(at[2]) && !(at[1] == '0' && at[2] == '0');
}

static PyObject *plain_request(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (count != 3 || !PyBytes_Check(args[0]))
        return PyErr_Format(PyExc_TypeError, "plain_request takes bytes and two integers");
    Py_ssize_t uri_bytes = PyLong_AsSsize_t(args[1]);
    Py_ssize_t header_count = uri_bytes == -1 && PyErr_Occurred() ? -1 : PyLong_AsSsize_t(args[2]);
    if (PyErr_Occurred())
        return NULL;
    Bytes head = (Bytes)PyBytes_AS_STRING(args[0]);
    Py_ssize_t size = PyBytes_GET_SIZE(args[0]);
    Bytes last = find_last(head, size);
    if (last == NULL)
        Py_RETURN_NONE;

    Bytes method_end = head;
    while (*method_end >= 'A' && *method_end <= 'Z')
        method_end++;
    if (!is_usual_method(head, method_end - head) || method_end[0] != ' ' || method_end[1] != '/')
        Py_RETURN_NONE;
    Bytes target = method_end + 1, target_end = target;
    while (*target_end > ' ' && *target_end < 0x7f && *target_end != '#' && *target_end != '\\') {
        if (*target_end == '%' && !is_plain_escape(target_end))
            Py_RETURN_NONE;
        target_end++;
    }
    if (target_end - target > uri_bytes || head + size - target_end < 11
        || memcmp(target_end, " HTTP/1.", 8) != 0 || (target_end[8] != '0' && target_end[8] != '1')
        || target_end[9] != '\r' || target_end[10] != '\n')
        Py_RETURN_NONE;
    int minor = target_end[8] - '0';
    Bytes line_end = target_end + 9;

    Fields fields;
    const Line *host = &fields.host, *request_id = &fields.request_id;
    if (!read_fields(line_end, last, header_count, 1, &fields) || host->start == NULL)
        Py_RETURN_NONE;
    int keep_alive = fields.keep_alive < 0 ? minor : fields.keep_alive;
    int te_trailers = minor && (fields.seen & 1u << TE);
    PyObject *items[] = {
        PyLong_FromSsize_t(line_end - head),
        bytes_between(head, method_end),
        bytes_between(target, target_end),
        PyLong_FromLong(minor),
        bytes_between(host->value, host->value_end),
        request_id->start == NULL ? bytes_between(head, head) : bytes_between(request_id->value, request_id->value_end),
        PyLong_FromLongLong(fields.length),
        cuts_of(head, &fields),
        PyBool_FromLong(keep_alive),
        PyBool_FromLong(te_trailers),
        fields.proxy_count ? proxy_lines_of(head, last, &fields) : Py_NewRef(Py_None),
    };
    return tuple_of(items, 11);
}

static PyObject *plain_response(PyObject *Py_UNUSED(module), PyObject *raw) {
    if (!PyBytes_Check(raw))
        return PyErr_Format(PyExc_TypeError, "plain_response takes bytes");
    Bytes head = (Bytes)PyBytes_AS_STRING(raw);
    Bytes last = find_last(head, PyBytes_GET_SIZE(raw));
    if (last == NULL || last - head < 13 || memcmp(head, "HTTP/1.1 ", 9) != 0 || head[12] != ' ')
        Py_RETURN_NONE;
    int status = 0;
    for (Bytes at = head + 9; at < head + 12; at++) {
        if (*at < '0' || *at > '9')
            Py_RETURN_NONE;
        status = status * 10 + (*at - '0');
    }
    if (status < 200 || status > 599 || status == 205) /* 205 has its own rules for a body */
        Py_RETURN_NONE;
    Bytes line_end = head + 13;
    while ((*line_end >= ' ' && *line_end <= '~') || *line_end == '\t')
        line_end++;
    if (line_end[0] != '\r' || line_end[1] != '\n')
        Py_RETURN_NONE;

    Fields fields;
    if (!read_fields(line_end, last, RESPONSE_FIELDS, 0, &fields))
        Py_RETURN_NONE;
    int has_length = (fields.seen & 1u << LENGTH) != 0;
    if (has_length == (status == 204 || status == 304)) /* these two never have a body */
        Py_RETURN_NONE;
    PyObject *items[] = {
        PyLong_FromLong(status),
        PyLong_FromSsize_t(line_end - head),
        PyLong_FromLongLong(fields.length),
        cuts_of(head, &fields),
        PyBool_FromLong(fields.has_date),
        PyBool_FromLong(fields.keep_alive != 0),
    };
    return tuple_of(items, 6);
}

/* Returns the end of the empty line that follows the LF at `at`, or NULL if none follows. */
static inline const char *behind_empty_line(const char *at, const char *end) {
    if (end - at > 2 && at[1] == '\r')
        at++;
    return end - at > 1 && at[1] == '\n' ? at + 2 : NULL;
}

/* Skips the blocks in which no LF has another one among the next two bytes. `memchr` alone would stop at each line. */
static inline const char *skip_full_lines(const char *at, const char *end) {
#ifdef __SSE2__
    for (Py_ssize_t blocks = (end - at - 2) / 16; blocks > 0; blocks--, at += 16) {
        __m128i second = _mm_or_si128(places_of('\n', at + 1), places_of('\n', at + 2));
        int hits = _mm_movemask_epi8(_mm_and_si128(places_of('\n', at), second));
        if (hits != 0)
            return at + __builtin_ctz((unsigned)hits);
    }
#endif
    return at;
}

static PyObject *head_end(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyBytes_Check(args[0]))
        return PyErr_Format(PyExc_TypeError, "head_end takes bytes and an integer");
    Py_ssize_t offset = PyLong_AsSsize_t(args[1]), size = PyBytes_GET_SIZE(args[0]);
    if (offset < 0) /* -1 may also mean that PyLong_AsSsize_t failed */
        return PyErr_Occurred() ? NULL : PyErr_Format(PyExc_ValueError, "an offset is not negative");
    const char *data = PyBytes_AS_STRING(args[0]), *end = data + size;
    const char *at = skip_full_lines(data + Py_MIN(offset, size), end);

    for (; (at = memchr(at, '\n', (size_t)(end - at))) != NULL; at++) {
        const char *behind = behind_empty_line(at, end);
        if (behind != NULL)
            return PyLong_FromSsize_t(behind - data);
    }
    return PyLong_FromLong(-1);
}

static PyMethodDef functions[] = {
    {"head_end", (PyCFunction)(void (*)(void))head_end, METH_FASTCALL, NULL},
    {"plain_request", (PyCFunction)(void (*)(void))plain_request, METH_FASTCALL, NULL},
    {"plain_response", plain_response, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {
    {Py_mod_multiple_interpreters, Py_MOD_PER_INTERPRETER_GIL_SUPPORTED},
    {Py_mod_gil, Py_MOD_GIL_NOT_USED},
    {0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_plain_heads", NULL, 0, functions, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__plain_heads(void) { return PyModuleDef_Init(&definition); }
