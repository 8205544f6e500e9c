/* Formats lines of the access log: `format_line` the usual ones, and `fill` those of formats that users choose. They are
 * the compiled forms of format_line_twin in balancer/telemetry/access_line.py and of fill_twin in line_formats.py.
 *
 * The functions in Python are the specification, and tests check that both give the same lines. If a text must be
 * escaped, or a value is unusually large, the function in Python formats the line instead. For readers of Python:
 * nothing is written beyond the end of `line`, because the sizes of all parts are added up first. A function that
 * returns NULL to Python has raised an exception. The module has no state.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <string.h>
#include <time.h>

#define TARGET_BYTES 2048 /* as in access_line.py */
#define READY 4096
#define LINE_BYTES 4096  /* longer lines are rare, and the function in Python formats them */
#define FIXED_BYTES 512  /* room for the names of the fields, the punctuation and the numbers */
#define LAST_SECOND 253402300799.0 /* the last second of the year 9999 */
#define LONGEST 1e9      /* the longest duration that is formatted here, in seconds */

enum { NOW, ID, CLIENT, HEAD, BACKEND, ATTEMPTS, METHOD, TARGET, STATUS, ENDING, BYTES_IN, BYTES_OUT, CONNECT, FIRST_BYTE, TOTAL, COUNT };
static const int TEXTS[] = {ID, CLIENT, HEAD, BACKEND, METHOD, TARGET, ENDING};
#define TEXT_COUNT (int)(sizeof TEXTS / sizeof TEXTS[0])

/* For functions that run for each line. Otherwise compilers do not inline them if they have several callers. */
#if defined(__GNUC__)
#define HOT static inline __attribute__((always_inline))
#else
#define HOT static inline
#endif

/* Eight bytes with the same value. */
#define EIGHT(byte) (0x0101010101010101ULL * (byte))
/* Not 0 if one of the eight bytes in `word` is 0. */
#define HAS_ZERO(word) (((word) - EIGHT(1)) & ~(word) & EIGHT(0x80))

/* Whether a JSON string can contain these bytes without escapes. */
static int is_safe(PyObject *text) {
    const unsigned char *at = (const unsigned char *)PyBytes_AS_STRING(text), *end = at + PyBytes_GET_SIZE(text);
    for (; end - at >= 8; at += 8) {
        unsigned long long word;
        memcpy(&word, at, 8);
        /* Not ASCII or below a space, or one of the three other bytes that need an escape. */
        if (((word | (word - EIGHT(' '))) & EIGHT(0x80)) | HAS_ZERO(word ^ EIGHT('"')) | HAS_ZERO(word ^ EIGHT('\\')) |
            HAS_ZERO(word ^ EIGHT(0x7F)))
            return 0;
    }
    for (; at < end; at++)
        if (*at < ' ' || *at > '~' || *at == '"' || *at == '\\')
            return 0;
    return 1;
}

HOT char *put(char *to, const char *text, size_t size) { return (char *)memcpy(to, text, size) + size; }
#define PUT(to, text) put(to, text, sizeof(text) - 1)

HOT char *put_bytes(char *to, PyObject *text) {
    return put(to, PyBytes_AS_STRING(text), (size_t)PyBytes_GET_SIZE(text));
}

HOT char *put_number(char *to, unsigned long long number) {
    char digits[20], *at = digits + sizeof digits;
    do
        *--at = (char)('0' + number % 10);
    while (number /= 10);
    return put(to, at, (size_t)(digits + sizeof digits - at));
}

HOT char *put_two(char *to, int number) {
    *to++ = (char)('0' + number / 10);
    *to++ = (char)('0' + number % 10);
    return to;
}

/* Write a number with decimal places. Returns NULL if there is not enough memory. */
static char *put_decimal(char *to, double number, int places) {
    char *text = PyOS_double_to_string(number, 'f', places, 0, NULL);
    if (text == NULL)
        return NULL;
    to = put(to, text, strlen(text));
    PyMem_Free(text);
    return to;
}

/* Write a duration in milliseconds with two decimal places, or null if it is negative.
 *
 * Returns NULL if there is not enough memory.
 */
HOT char *put_rounded(char *to, double seconds) {
    return seconds < 0 ? PUT(to, "null") : put_decimal(to, seconds * 1000, 2);
}

/* Like put_rounded, but short durations are cut to two decimal places instead of rounded. This is faster. */
HOT char *put_duration(char *to, double seconds) {
    if (!(seconds >= 0 && seconds < (READY - 1) / 1e5))
        return put_rounded(to, seconds);
    int steps = (int)(seconds * 1e5);
    to = put_number(to, (unsigned)steps / 100);
    *to++ = '.';
    return put_two(to, steps % 100);
}

/* Write `now` in the form 2026-12-18T16:20:00.123Z. Returns NULL if this is not possible. */
HOT char *put_time(char *to, double now) {
    long long millisecond = (long long)(now * 1000);
    time_t second = (time_t)(millisecond / 1000);
    static struct tm at; /* of `known`, because `gmtime_r` costs hundreds of instructions */
    static time_t known;
    static int is_known;
    if (!is_known || second != known) {
        known = second;
        is_known = gmtime_r(&second, &at) != NULL;
        if (!is_known)
            return NULL;
    }
    int year = at.tm_year + 1900, rest = (int)(millisecond % 1000);
    to = put_two(put_two(to, year / 100), year % 100);
    *to++ = '-';
    to = put_two(to, at.tm_mon + 1);
    *to++ = '-';
    to = put_two(to, at.tm_mday);
    *to++ = 'T';
    to = put_two(to, at.tm_hour);
    *to++ = ':';
    to = put_two(to, at.tm_min);
    *to++ = ':';
    to = put_two(to, at.tm_sec);
    *to++ = '.';
    *to++ = (char)('0' + rest / 100);
    return put(put_two(to, rest % 100), "Z", 1);
}

/* Whether this module can format a line with `args`. If so, their numbers are stored in `floats` and `numbers`. */
static int is_common(PyObject *const *args, double *floats, long long *numbers) {
    Py_ssize_t size = FIXED_BYTES;
    for (int each = 0; each < TEXT_COUNT; each++) {
        if (!PyBytes_CheckExact(args[TEXTS[each]]))
            return 0;
        size += PyBytes_GET_SIZE(args[TEXTS[each]]);
    }
    if (size > LINE_BYTES)
        return 0;
    Py_ssize_t told = PyBytes_GET_SIZE(args[ID]) + PyBytes_GET_SIZE(args[METHOD]) + PyBytes_GET_SIZE(args[TARGET]);
    if (told > TARGET_BYTES || !is_safe(args[ID]) || !is_safe(args[METHOD]) || !is_safe(args[TARGET]))
        return 0;
    static const int NUMBERS[] = {ATTEMPTS, STATUS, BYTES_IN, BYTES_OUT}, FLOATS[] = {NOW, CONNECT, FIRST_BYTE, TOTAL};
    for (int each = 0; each < 4; each++) {
        PyObject *number = args[NUMBERS[each]], *real = args[FLOATS[each]];
        int overflow;
        if (!PyLong_CheckExact(number) || !PyFloat_CheckExact(real))
            return 0;
        numbers[each] = PyLong_AsLongLongAndOverflow(number, &overflow);
        floats[each] = PyFloat_AS_DOUBLE(real);
        if (overflow || numbers[each] < 0 || (each < 2 && numbers[each] >= READY))
            return 0;
        if (!(each == 0 ? floats[0] >= 0 && floats[0] < LAST_SECOND : floats[each] < LONGEST))
            return 0;
    }
    return 1;
}

/* Call the function in Python, which can format every line. */
static PyObject *by_twin(PyObject *const *args, Py_ssize_t count) {
    PyObject *module = PyImport_ImportModule("balancer.telemetry.access_line");
    PyObject *twin = module == NULL ? NULL : PyObject_GetAttrString(module, "format_line_twin");
    PyObject *line = twin == NULL ? NULL : PyObject_Vectorcall(twin, args, (size_t)count, NULL);
    Py_XDECREF(module);
    Py_XDECREF(twin);
    return line;
}

static PyObject *format_line(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    double floats[4];
    long long numbers[4];
    if (count != COUNT || !is_common(args, floats, numbers))
        return by_twin(args, count);

    char line[LINE_BYTES], *at = PUT(line, "{\"v\":1,\"time\":\"");
    at = put_time(at, floats[0]);
    if (at == NULL)
        return by_twin(args, count);
    at = put_bytes(PUT(at, "\",\"id\":\""), args[ID]);
    at = put_bytes(PUT(at, "\",\"client\":\""), args[CLIENT]);
    at = put_bytes(PUT(at, "\","), args[HEAD]);
    at = put_bytes(PUT(at, "\"backend\":\""), args[BACKEND]);
    at = put_number(PUT(at, "\",\"attempts\":"), (unsigned long long)numbers[0]);
    at = put_bytes(PUT(at, ",\"method\":\""), args[METHOD]);
    at = put_bytes(PUT(at, "\",\"target\":\""), args[TARGET]);
    at = put_number(PUT(at, "\",\"status\":"), (unsigned long long)numbers[1]);
    at = put_bytes(PUT(at, ","), args[ENDING]);
    at = put_number(PUT(at, "\"bytes_in\":"), (unsigned long long)numbers[2]);
    at = put_number(PUT(at, ",\"bytes_out\":"), (unsigned long long)numbers[3]);
    at = put_rounded(PUT(at, ",\"connect_ms\":"), floats[1]);
    if (at != NULL)
        at = put_duration(PUT(at, ",\"first_byte_ms\":"), floats[2]);
    if (at != NULL)
        at = put_duration(PUT(at, ",\"total_ms\":"), floats[3]);
    if (at == NULL)
        return PyErr_NoMemory();
    at = PUT(at, "}\n");
    return PyBytes_FromStringAndSize(line, at - line);
}

#define REQUEST_PARTS 3 /* the method, the target and the protocol */
#define NUMBER_BYTES 64 /* room for any number or time that is written here */

/* Whether a client's text can be written as it is. `safe` has a 1 for each byte that needs no escape. */
static int needs_no_escape(PyObject *text, PyObject *safe) {
    if (!PyBytes_CheckExact(text) || !PyBytes_CheckExact(safe) || PyBytes_GET_SIZE(safe) != 256)
        return 0;
    const unsigned char *at = (const unsigned char *)PyBytes_AS_STRING(text), *end = at + PyBytes_GET_SIZE(text);
    const char *table = PyBytes_AS_STRING(safe);
    if (end - at > TARGET_BYTES)
        return 0;
    char all = 1;
    for (; end - at >= 4; at += 4)
        all &= table[at[0]] & table[at[1]] & table[at[2]] & table[at[3]];
    for (; at < end; at++)
        all &= table[*at];
    return all;
}

/* Write a text. Returns NULL if fill_twin must format the line. */
HOT char *put_text(char *to, const char *end, char kind, PyObject *text, PyObject *safe) {
    if (kind == 'b' ? !PyBytes_CheckExact(text) : !needs_no_escape(text, safe))
        return NULL;
    size_t size = (size_t)PyBytes_GET_SIZE(text);
    if ((size_t)(end - to) < size + 2)
        return NULL;
    if (kind == 't' && size == 0)
        return PUT(to, "-");
    if (kind != 'l')
        return put_bytes(to, text);
    const char *from = PyBytes_AS_STRING(text);
    if (size && memchr(from, ' ', size) == NULL && memchr(from, '=', size) == NULL)
        return put_bytes(to, text);
    *to++ = '"';
    to = put_bytes(to, text);
    *to++ = '"';
    return to;
}

/* Write the first line of a request. Returns NULL if fill_twin must format the line. */
static char *put_request(char *to, const char *end, PyObject *const *parts, PyObject *safe) {
    for (int each = 0; each < REQUEST_PARTS; each++) {
        PyObject *text = parts[each];
        if (!needs_no_escape(text, safe) || end - to < PyBytes_GET_SIZE(text) + 1)
            return NULL;
        if (PyBytes_GET_SIZE(text) == 0 || (PyBytes_GET_SIZE(text) == 1 && *PyBytes_AS_STRING(text) == '-'))
            return NULL; /* fill_twin leaves out what could not be read */
        to = put_bytes(to, text);
        if (each < REQUEST_PARTS - 1)
            *to++ = ' ';
    }
    return to;
}

/* Write a number or time. There are NUMBER_BYTES of room. Returns NULL if fill_twin must format the line. */
static char *put_value(char *to, char kind, PyObject *value) {
    if (kind == 'i') {
        int overflow = 1;
        long long number = PyLong_CheckExact(value) ? PyLong_AsLongLongAndOverflow(value, &overflow) : -1;
        return overflow || number < 0 ? NULL : put_number(to, (unsigned long long)number);
    }
    double number = PyFloat_CheckExact(value) ? PyFloat_AS_DOUBLE(value) : LAST_SECOND;
    if (kind == 'z' || kind == 'u') {
        if (!(number >= 0 && number < LAST_SECOND))
            return NULL;
        return kind == 'z' ? put_time(to, number) : put_decimal(to, number, 3);
    }
    if (!(number < LONGEST))
        return NULL;
    if (number < 0)
        return kind < 'a' ? PUT(to, "-") : PUT(to, "null");
    switch (kind | ' ') {
    case 'm':
        return put_duration(to, number);
    case 'r':
        return put_rounded(to, number);
    case 's':
        return put_decimal(to, number, 3);
    }
    return NULL;
}

/* fill(kinds, texts, safe, values) writes the constant `texts` with a value in each gap between them.
 *
 * `kinds` has one byte for each gap. Returns None if fill_twin must format the line.
 */
static PyObject *fill(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (count != 4 || !PyBytes_CheckExact(args[0]) || !PyTuple_Check(args[1]) || !PyTuple_Check(args[2]) ||
        !PyList_Check(args[3])) {
        PyErr_SetString(PyExc_TypeError, "fill needs bytes, two tuples and a list");
        return NULL;
    }
    PyObject *texts = args[1], *safe = args[2], *values = args[3];
    Py_ssize_t gaps = PyBytes_GET_SIZE(args[0]), used = 0;
    if (PyTuple_GET_SIZE(texts) != gaps + 1 || PyTuple_GET_SIZE(safe) != gaps) {
        PyErr_SetString(PyExc_ValueError, "fill needs one text more than gaps");
        return NULL;
    }
    char line[LINE_BYTES], *at = line, *end = line + LINE_BYTES;
    for (Py_ssize_t each = 0;; each++) {
        at = put_text(at, end, 'b', PyTuple_GET_ITEM(texts, each), NULL);
        if (at == NULL)
            Py_RETURN_NONE;
        if (each == gaps)
            return PyBytes_FromStringAndSize(line, at - line);
        char kind = PyBytes_AS_STRING(args[0])[each];
        Py_ssize_t first = used;
        used += kind == 'q' ? REQUEST_PARTS : 1;
        if (used > PyList_GET_SIZE(values) || end - at < NUMBER_BYTES)
            Py_RETURN_NONE;
        PyObject *value = PyList_GET_ITEM(values, first);
        if (kind == 'q')
            at = put_request(at, end, PySequence_Fast_ITEMS(values) + first, PyTuple_GET_ITEM(safe, each));
        else if (kind == 'b' || kind == 't' || kind == 'j' || kind == 'l')
            at = put_text(at, end, kind, value, PyTuple_GET_ITEM(safe, each));
        else
            at = put_value(at, kind, value);
        if (at == NULL)
            Py_RETURN_NONE;
    }
}

static PyMethodDef functions[] = {
    {"format_line", (PyCFunction)(void (*)(void))format_line, METH_FASTCALL, NULL},
    {"fill", (PyCFunction)(void (*)(void))fill, METH_FASTCALL, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {
    {Py_mod_multiple_interpreters, Py_MOD_PER_INTERPRETER_GIL_SUPPORTED},
    {Py_mod_gil, Py_MOD_GIL_NOT_USED},
    {0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_access_line", NULL, 0, functions, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__access_line(void) { return PyModuleDef_Init(&definition); }
