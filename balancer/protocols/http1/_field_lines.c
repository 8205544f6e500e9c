/* The compiled functions of balancer/protocols/http1/field_lines.py, which has their specification in Python.
 *
 * They accept any bytes, and read none behind `end`. The module has no state.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <string.h>

#include "_byte_pairs.h"

/* Returns the first CRLF from `at` on, or `end`. */
static const char *next_line(const char *at, const char *end) {
    while (end - at >= 2 && (at = memchr(at, '\r', (size_t)(end - at - 1))) != NULL) {
        if (at[1] == '\n')
            return at;
        at++;
    }
    return end;
}

static inline int stands_for(char wanted, char byte) {
    return wanted == '-' ? byte == '_' : wanted == '?' && byte != ':' && !Py_ISALNUM(byte);
}

/* Whether the line between the CRLF at `line` and `end` has this name. */
static inline int has_name(const char *line, const char *end, PyObject *name, int in_any_spelling) {
    const char *wanted = PyBytes_AS_STRING(name), *text = line + 2;
    Py_ssize_t size = PyBytes_GET_SIZE(name);

    if (end - text <= size || text[size] != ':')
        return 0;
    for (Py_ssize_t i = 0; i < size; i++)
        if ((char)Py_TOLOWER(text[i]) != wanted[i] && !(in_any_spelling && stands_for(wanted[i], text[i])))
            return 0;
    return 1;
}

/* One bit for each letter, in either case. Other bytes share these bits. */
static inline uint32_t bit_of(char byte) { return 1u << (byte & 31); }

/* Returns the bits of all bytes with which the names can begin. */
static uint32_t initials_of(PyObject *names) {
    uint32_t initials = 0;
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(names); i++) {
        char first = PyBytes_AS_STRING(PyTuple_GET_ITEM(names, i))[0];
        initials |= first >= 'a' && first <= 'z' ? bit_of(first) : UINT32_MAX;
    }
    return initials;
}

/* Returns the first line from `at` on that has one of the names, or `end`. */
static const char *find_line(const char *at, const char *end, PyObject *names) {
    uint32_t initials = initials_of(names);

    for (const char *line = next_line(at, end), *next; line != end; line = next) {
        next = next_line(line + 2, end);
        if (next == line + 2 || !(initials & bit_of(line[2])))
            continue;
        for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(names); i++)
            if (has_name(line, next, PyTuple_GET_ITEM(names, i), 1))
                return line;
    }
    return end;
}

/* Raises TypeError and returns 0, unless the arguments are bytes and a tuple of bytes. */
static int check_lines_and_names(PyObject *const *args, Py_ssize_t count) {
    int valid = count == 2 && PyBytes_Check(args[0]) && PyTuple_Check(args[1]);

    for (Py_ssize_t i = 0; valid && i < PyTuple_GET_SIZE(args[1]); i++)
        valid = PyBytes_Check(PyTuple_GET_ITEM(args[1], i));
    if (!valid)
        PyErr_SetString(PyExc_TypeError, "the arguments must be bytes and a tuple of bytes");
    return valid;
}

static PyObject *has_field(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (!check_lines_and_names(args, count))
        return NULL;
    const char *lines = PyBytes_AS_STRING(args[0]), *end = lines + PyBytes_GET_SIZE(args[0]);
    return PyBool_FromLong(find_line(lines, end, args[1]) != end);
}

static PyObject *without_fields(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (!check_lines_and_names(args, count))
        return NULL;
    const char *kept = PyBytes_AS_STRING(args[0]), *end = kept + PyBytes_GET_SIZE(args[0]);
    const char *cut = find_line(kept, end, args[1]);
    if (cut == end)
        return Py_NewRef(args[0]);
    PyObject *result = PyBytes_FromStringAndSize(NULL, end - kept);
    if (result == NULL)
        return NULL;
    Py_ssize_t size = 0;
    for (;;) {
        memcpy(PyBytes_AS_STRING(result) + size, kept, (size_t)(cut - kept));
        size += cut - kept;
        if (cut == end)
            break;
        kept = next_line(cut + 2, end);
        cut = find_line(kept, end, args[1]);
    }
    return _PyBytes_Resize(&result, size) < 0 ? NULL : result;
}

static PyObject *stripped(const char *start, const char *end) {
    while (start < end && (*start == ' ' || *start == '\t'))
        start++;
    while (end > start && (end[-1] == ' ' || end[-1] == '\t'))
        end--;
    return PyBytes_FromStringAndSize(start, end - start);
}

/* Returns the start of the next value of the field `name`, or NULL. The search begins at `*at`, which then is the end of
 * that value. */
static inline const char *find_value(const char **at, const char *end, PyObject *name) {
    Py_ssize_t colon = 2 + PyBytes_GET_SIZE(name);

    for (const char *line = *at; (line = find_pair(line, end, ':', colon)) != NULL; line++) {
        if (line[1] != '\n' || !has_name(line, end, name, 0))
            continue;
        *at = next_line(line + 2, end);
        if (*at > line + colon) /* otherwise the name has a CRLF */
            return line + colon + 1;
    }
    return NULL;
}

/* Raises TypeError and returns 0, unless the arguments are two bytes objects. */
static int check_lines_and_name(PyObject *const *args, Py_ssize_t count) {
    int valid = count == 2 && PyBytes_Check(args[0]) && PyBytes_Check(args[1]);

    if (!valid)
        PyErr_SetString(PyExc_TypeError, "both arguments must be bytes");
    return valid;
}

static PyObject *field_values(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (!check_lines_and_name(args, count))
        return NULL;
    const char *at = PyBytes_AS_STRING(args[0]), *end = at + PyBytes_GET_SIZE(args[0]);
    PyObject *values = PyList_New(0);

    for (const char *start; values != NULL && (start = find_value(&at, end, args[1])) != NULL;) {
        PyObject *value = stripped(start, at);
        if (value == NULL || PyList_Append(values, value) < 0)
            Py_CLEAR(values);
        Py_XDECREF(value);
    }
    return values;
}

static PyObject *joined_values(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (!check_lines_and_name(args, count))
        return NULL;
    const char *at = PyBytes_AS_STRING(args[0]), *end = at + PyBytes_GET_SIZE(args[0]);
    const char *start = find_value(&at, end, args[1]), *stop = at;

    if (start == NULL)
        return PyBytes_FromStringAndSize("", 0);
    if (find_value(&at, end, args[1]) == NULL)
        return stripped(start, stop);
    PyObject *values = field_values(module, args, count);
    PyObject *comma = values == NULL ? NULL : PyBytes_FromString(", ");
    PyObject *joined = comma == NULL ? NULL : PyObject_CallMethod(comma, "join", "(O)", values);
    Py_XDECREF(values);
    Py_XDECREF(comma);
    return joined;
}

static PyMethodDef functions[] = {
    {"field_values", (PyCFunction)(void (*)(void))field_values, METH_FASTCALL, NULL},
    {"joined_values", (PyCFunction)(void (*)(void))joined_values, METH_FASTCALL, NULL},
    {"has_field", (PyCFunction)(void (*)(void))has_field, METH_FASTCALL, NULL},
    {"without_fields", (PyCFunction)(void (*)(void))without_fields, METH_FASTCALL, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {
    {Py_mod_multiple_interpreters, Py_MOD_PER_INTERPRETER_GIL_SUPPORTED},
    {Py_mod_gil, Py_MOD_GIL_NOT_USED},
    {0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_field_lines", NULL, 0, functions, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__field_lines(void) { return PyModuleDef_Init(&definition); }
