/* The compiled form of take_twin in balancer/routing/rate_limits/shared_counts.py, which is its specification. The docstring of that
 * module describes the tables.
 *
 *   - Other processes write to their tables while this function reads them. Each cell is read and written as a whole, and
 *     in the order that the specification gives.
 *   - Sums are computed with unsigned numbers, so that no content of the memory causes undefined behaviour.
 *   - The module has no state, so any number of threads and interpreters may use it at the same time.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <string.h>

typedef long long Cell;

#define PLACES 8
#define BUCKET (4 * PLACES)
#define TABLES_MAX 1024 /* a daemon has at most 256 workers */

enum { INTERVAL, DEPTH, PATIENCE, MASK, OWN, OTHERS, FIRST_OTHER }; /* the numbers of a plan */

#define READ(cell) __atomic_load_n(&(cell), __ATOMIC_ACQUIRE)
#define WRITE(cell, value) __atomic_store_n(&(cell), (value), __ATOMIC_RELEASE)

typedef struct {
    Cell start, used;
} State;

static Cell add(Cell a, Cell b) { return (Cell)((unsigned long long)a + (unsigned long long)b); }
static Cell subtract(Cell a, Cell b) { return (Cell)((unsigned long long)a - (unsigned long long)b); }

/* Returns the place of a tag in a bucket, or -1. */
static int find(const Cell *bucket, Cell tag) {
    for (int place = 0; place < PLACES; place++)
        if (READ(bucket[place]) == tag)
            return place;
    return -1;
}

static State state_of(const Cell *bucket, int place) {
    State state;
    state.start = READ(bucket[PLACES + 2 * place]); /* first, see write_state */
    state.used = READ(bucket[PLACES + 2 * place + 1]);
    return state;
}

/* Returns how much of `state` is still in the bucket at the later time `start`. */
static Cell left(State state, Cell start) {
    Cell rest = subtract(add(state.start, state.used), start);
    return rest > 0 ? rest : 0;
}

/* A reader must never see the new `start` with the old `used`. */
static void write_state(Cell *bucket, int place, State state, Cell until) {
    WRITE(bucket[PLACES + 2 * place + 1], 0);
    WRITE(bucket[PLACES + 2 * place], state.start);
    WRITE(bucket[PLACES + 2 * place + 1], state.used);
    WRITE(bucket[3 * PLACES + place], until);
}

static Cell decide(Cell *cells, const Cell *plan, Cell tag, Cell now) {
    State found[TABLES_MAX];
    int count = 0;
    Cell first = (tag & plan[MASK]) * BUCKET, *bucket = cells + plan[OWN] + first, newest = 0;
    int place = find(bucket, tag);

    if (place >= 0) {
        found[count++] = state_of(bucket, place);
        newest = found[0].start;
    }
    for (Cell other = 0; other < plan[OTHERS]; other++) {
        const Cell *theirs = cells + plan[FIRST_OTHER + other] + first;
        int there = find(theirs, tag);
        if (there < 0)
            continue;
        State state = state_of(theirs, there);
        if (READ(theirs[there]) != tag)
            continue; /* the other worker has just reassigned the entry */
        found[count++] = state;
        if (state.start > newest)
            newest = state.start;
    }
    Cell empty = newest;
    for (int each = 0; each < count; each++)
        empty = add(empty, left(found[each], newest));
    if (empty <= now)
        newest = empty = now;
    Cell delay = subtract(subtract(empty, now), plan[DEPTH]);
    if (delay > plan[PATIENCE]) {
        if (place >= 0) /* a client that keeps sending keeps its entry */
            WRITE(bucket[3 * PLACES + place], empty);
        return delay;
    }
    Cell passing = delay > 0 ? delay : 0, until = add(empty, plan[INTERVAL]);
    if (place < 0) {
        place = 0;
        for (int each = 1; each < PLACES; each++)
            if (bucket[3 * PLACES + each] < bucket[3 * PLACES + place])
                place = each;
        Cell soonest = bucket[3 * PLACES + place];
        if (soonest > now && soonest >= until)
            return passing;
        WRITE(bucket[place], 0);
        write_state(bucket, place, (State){newest, plan[INTERVAL]}, until);
        WRITE(bucket[place], tag);
    } else if (found[0].start == newest) {
        WRITE(bucket[PLACES + 2 * place + 1], add(found[0].used, plan[INTERVAL]));
        WRITE(bucket[3 * PLACES + place], until);
    } else {
        write_state(bucket, place, (State){newest, add(left(found[0], newest), plan[INTERVAL])}, until);
    }
    return passing;
}

/* Whether all tables of a plan are inside a memory of `size` cells. */
static int fits(const Cell *plan, Py_ssize_t numbers, Py_ssize_t size) {
    if (numbers < FIRST_OTHER || plan[OTHERS] != numbers - FIRST_OTHER || plan[OTHERS] >= TABLES_MAX)
        return 0;
    if (plan[MASK] < 0 || plan[MASK] >= size / BUCKET)
        return 0;
    Cell last = size - (plan[MASK] + 1) * BUCKET;
    if (plan[OWN] < 0 || plan[OWN] > last)
        return 0;
    for (Py_ssize_t other = FIRST_OTHER; other < numbers; other++)
        if (plan[other] < 0 || plan[other] > last)
            return 0;
    return 1;
}

#define OPENED "balancer.routing.rate_limits.opened"

static void close_memory(PyObject *capsule) {
    Py_buffer *memory = PyCapsule_GetPointer(capsule, OPENED);
    PyBuffer_Release(memory);
    PyMem_Free(memory);
}

/* Returns a capsule with the address of the cells. Looking it up in each `take` would double the time. */
static PyObject *opened(PyObject *Py_UNUSED(module), PyObject *cells) {
    Py_buffer *memory = PyMem_Malloc(sizeof *memory);
    if (memory == NULL)
        return PyErr_NoMemory();
    if (PyObject_GetBuffer(cells, memory, PyBUF_WRITABLE) < 0) {
        PyMem_Free(memory);
        return NULL;
    }
    PyObject *capsule = PyCapsule_New(memory, OPENED, close_memory);
    if (capsule == NULL) {
        PyBuffer_Release(memory);
        PyMem_Free(memory);
    }
    return capsule;
}

static PyObject *take(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (count != 4 || !PyBytes_Check(args[1]) || !PyBytes_Check(args[2]) || !PyFloat_Check(args[3])
        || PyBytes_GET_SIZE(args[2]) != sizeof(Cell))
        return PyErr_Format(PyExc_TypeError, "take needs opened cells, a plan, a tag and a time");
    const Py_buffer *memory = PyCapsule_GetPointer(args[0], OPENED);
    if (memory == NULL)
        return NULL;
    Cell tag;
    memcpy(&tag, PyBytes_AS_STRING(args[2]), sizeof tag);
    const Cell *plan = (const Cell *)PyBytes_AS_STRING(args[1]); /* bytes begin at a multiple of eight */
    if (!fits(plan, PyBytes_GET_SIZE(args[1]) / (Py_ssize_t)sizeof(Cell), memory->len / (Py_ssize_t)sizeof(Cell)))
        return PyErr_Format(PyExc_ValueError, "the plan does not fit the memory");
    return PyLong_FromLongLong(decide(memory->buf, plan, tag, (Cell)(PyFloat_AS_DOUBLE(args[3]) * 1e9)));
}

static PyMethodDef functions[] = {
    {"opened", opened, METH_O, NULL},
    {"take", (PyCFunction)(void (*)(void))take, METH_FASTCALL, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {
    {Py_mod_multiple_interpreters, Py_MOD_PER_INTERPRETER_GIL_SUPPORTED},
    {Py_mod_gil, Py_MOD_GIL_NOT_USED},
    {0, NULL},
};

static struct PyModuleDef definition = {PyModuleDef_HEAD_INIT, "_shared_counts", NULL, 0, functions, slots, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__shared_counts(void) { return PyModuleDef_Init(&definition); }
