/* The head of a request while it arrives, and its form in HTTP/1.1.
 *
 * Functions that return -1 have no memory, and have set an exception.
 *
 * `Python.h` and `_priorities.h` must be included first.
 */
enum { COOKIE_CRUMBS = 1000 }; /* browsers send each cookie as a field of its own */
enum { SPARE_ROOM = 8192 };    /* bytes of text that the spare head may keep */
#define UNKNOWN UINT64_MAX     /* the length of a body without Content-Length */

typedef struct {
    char *text;
    size_t size, room;
} Text;

/* The head of a request, or trailer fields, while they arrive. A session reads at most one at a time. */
typedef struct {
    Text lines;   /* "name: value\r\n" for each field except Cookie */
    Text cookies; /* the cookies, joined by "; " */
    Text pseudo;  /* method, path, authority, and a scheme other than http, in the order in which they arrived */
    size_t method_at, method_size, path_at, path_size, authority_at, authority_size, scheme_at, scheme_size;
    size_t counted;  /* bytes, with FIELD_OVERHEAD */
    size_t expected; /* the size of the head if all fields were short */
    uint64_t length; /* Content-Length, or UNKNOWN */
    int fields, crumbs, too_large;
    nghttp2_extpri priority;
    char refused[64]; /* the name of the field that makes the request malformed, if it is known */
    size_t refused_size;
} Head;

/* Nearly every head arrives in one read, so all sessions can use the same one in turn. This saves four allocations. */
static Head *spare_head;

/* Returns an empty head, or NULL with an exception. */
static Head *new_head(void) {
    Head *head = spare_head != NULL ? spare_head : calloc(1, sizeof(Head));
    spare_head = NULL;
    if (head == NULL) {
        PyErr_NoMemory();
        return NULL;
    }
    head->lines.size = head->cookies.size = head->pseudo.size = 0;
    *head = (Head){head->lines, head->cookies, head->pseudo, .length = UNKNOWN, .priority = {.urgency = 3, .inc = 1}};
    return head;
}

static void release_head(Head *head) {
    if (spare_head == NULL && head->lines.room + head->cookies.room + head->pseudo.room <= SPARE_ROOM) {
        spare_head = head;
        return;
    }
    free(head->lines.text);
    free(head->cookies.text);
    free(head->pseudo.text);
    free(head);
}

static int make_room(Text *text, size_t more) {
    if (text->size + more <= text->room)
        return 0;
    size_t room = text->room ? text->room : 256;
    while (room < text->size + more)
        room *= 2;
    char *moved = realloc(text->text, room);
    if (moved == NULL) {
        PyErr_NoMemory();
        return -1;
    }
    text->text = moved;
    text->room = room;
    return 0;
}

static int append(Text *text, const void *data, size_t size) {
    if (size == 0)
        return 0; /* `text->text` may be NULL */
    if (make_room(text, size))
        return -1;
    memcpy(text->text + text->size, data, size);
    text->size += size;
    return 0;
}

static int is_http(const uint8_t *scheme, size_t size) {
    const char *text = (const char *)scheme;
    return (size == 4 && PyOS_strnicmp(text, "http", 4) == 0) || (size == 5 && PyOS_strnicmp(text, "https", 5) == 0);
}

/* Keeps a pseudo-field. libnghttp2 has checked that each appears at most once, and before all other fields. */
static int keep_pseudo(Head *head, const uint8_t *name, size_t name_size, const uint8_t *value, size_t size) {
    size_t at = head->pseudo.size;
    if (name_size == 7 && memcmp(name, ":method", 7) == 0) {
        head->method_at = at;
        head->method_size = size;
    } else if (name_size == 5 && memcmp(name, ":path", 5) == 0) {
        head->path_at = at;
        head->path_size = size;
    } else if (name_size == 10 && memcmp(name, ":authority", 10) == 0) {
        head->authority_at = at;
        head->authority_size = size;
    } else if (name_size == 7 && memcmp(name, ":scheme", 7) == 0 && !is_http(value, size)) {
        head->scheme_at = at;
        head->scheme_size = size;
    } else {
        return 0;
    }
    return append(&head->pseudo, value, size);
}

static int equals_authority(const Head *head, const uint8_t *value, size_t size) {
    return size == head->authority_size
           && PyOS_strnicmp(head->pseudo.text + head->authority_at, (const char *)value, (Py_ssize_t)size) == 0;
}

/* Keeps another field. If there are more than `most` of them, the head becomes too large. */
static int keep_field(Head *head, const uint8_t *name, size_t name_size, const uint8_t *value, size_t size, int most) {
    if (name_size == 6 && memcmp(name, "cookie", 6) == 0) {
        if (head->crumbs++ == 0)
            head->fields++;
        head->too_large = head->crumbs > COOKIE_CRUMBS || head->fields > most;
        if (head->cookies.size && append(&head->cookies, "; ", 2))
            return -1;
        return append(&head->cookies, value, size);
    }
    if (name_size == 4 && memcmp(name, "host", 4) == 0) {
        if (head->authority_size && equals_authority(head, value, size))
            return 0; /* the authority becomes the Host field */
    } else if (name_size == 14 && memcmp(name, "content-length", 14) == 0) {
        head->length = 0;
        for (size_t i = 0; i < size; i++) /* libnghttp2 has checked that it is a number */
            head->length = 10 * head->length + (uint64_t)(value[i] - '0');
    } else if (name_size == 8 && memcmp(name, "priority", 8) == 0) {
        head->priority.inc = 0; /* the default of a client that sends priorities */
        read_priority(&head->priority, value, size);
    }
    if (++head->fields > most) {
        head->too_large = 1;
        return 0;
    }
    if (make_room(&head->lines, name_size + size + 4))
        return -1;
    char *at = head->lines.text + head->lines.size;
    memcpy(at, name, name_size);
    at += name_size;
    memcpy(at, ": ", 2);
    at += 2;
    memcpy(at, value, size);
    at += size;
    memcpy(at, "\r\n", 2);
    head->lines.size += name_size + size + 4;
    return 0;
}

/* Whether the method expects a body, so that backends may refuse it without a length (RFC 9110 section 8.6). */
static int expects_body(const Head *head) {
    const char *method = head->pseudo.text + head->method_at;
    size_t size = head->method_size;
    return size >= 3 && method[0] == 'P'
           && ((size == 4 && memcmp(method, "POST", 4) == 0) || (size == 3 && memcmp(method, "PUT", 3) == 0)
               || (size == 5 && memcmp(method, "PATCH", 5) == 0));
}

/* Returns the head in the form of HTTP/1.1. If it is too large, only the request line and the host. */
static PyObject *head_text(const Head *head, int complete) {
    static const char version[] = " HTTP/1.1\r\n", host[] = "host: ", cookie[] = "cookie: ", end[] = "\r\n";
    static const char scheme_end[] = "://", chunked[] = "transfer-encoding: chunked\r\n";
    static const char empty[] = "content-length: 0\r\n";
    const char *pseudo = head->pseudo.text;
    struct {
        const char *text;
        size_t size;
    } parts[16];
    size_t count = 0, total = 0;
#define ADD(start, length) (parts[count].text = (start), parts[count].size = (length), total += parts[count++].size)
#define ADD_TEXT(text) ADD(text, sizeof(text) - 1)
    ADD(pseudo + head->method_at, head->method_size);
    ADD(" ", 1);
    if (head->scheme_size) { /* a complete URL, which the parser refuses because of its scheme */
        ADD(pseudo + head->scheme_at, head->scheme_size);
        ADD_TEXT(scheme_end);
        ADD(pseudo + head->authority_at, head->authority_size);
    }
    if (head->path_size || head->too_large)
        ADD(pseudo + head->path_at, head->path_size);
    else /* CONNECT has no path */
        ADD(pseudo + head->authority_at, head->authority_size);
    ADD_TEXT(version);
    if (head->authority_size) {
        ADD_TEXT(host);
        ADD(pseudo + head->authority_at, head->authority_size);
        ADD_TEXT(end);
    }
    if (!head->too_large) {
        ADD(head->lines.text, head->lines.size);
        if (head->crumbs) {
            ADD_TEXT(cookie);
            ADD(head->cookies.text, head->cookies.size);
            ADD_TEXT(end);
        }
        if (!complete && head->length == UNKNOWN)
            ADD_TEXT(chunked);
        else if (head->length == UNKNOWN && expects_body(head))
            ADD_TEXT(empty);
    }
    ADD_TEXT(end);
#undef ADD_TEXT
#undef ADD
    PyObject *text = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)total);
    if (text == NULL)
        return NULL;
    char *at = PyBytes_AS_STRING(text);
    for (size_t i = 0; i < count; at += parts[i++].size)
        if (parts[i].size)
            memcpy(at, parts[i].text, parts[i].size);
    return text;
}
