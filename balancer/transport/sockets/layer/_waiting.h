/* Direct waiting: the poller waits in place of the event loop, so a wake-up takes one call of epoll instead of two.
 *
 * The poller then watches the loop's epoll descriptor, and not the other way round. It has three handles of libuv:
 *
 *     prepare    before the loop polls: waits and serves transports, until the loop has something to do
 *     idle       does nothing, but keeps the loop's own poll from blocking
 *     check      after that poll: serves the transports whose events came later than the loop's
 *
 * Invariant: the poller waits only as long as the loop would, and what it has collected is served before any timer.
 */
#define LOOP_EVENT UINT64_MAX /* the data of the loop's descriptor; no transport has it */

static int note_events(Poller *self, const struct epoll_event *events, int count);
static PyObject *run_turn(Poller *self, bool asks_kernel);

static void serve_ready(Poller *self) {
    PyObject *none = run_turn(self, false);
    if (none == NULL)
        PyErr_WriteUnraisable((PyObject *)self);
    Py_XDECREF(none);
}

static void do_nothing(uv_handle_t *Py_UNUSED(idle)) {}

static void after_poll(uv_handle_t *check) {
    libuv.uv_check_stop(check);
    PyGILState_STATE gil = PyGILState_Ensure();
    Poller *self = (Poller *)Py_NewRef(check->data);
    serve_ready(self);
    Py_DECREF(self);
    PyGILState_Release(gil);
}

/* Returns the milliseconds until the loop's next timer, -1 without one, and 0 if the loop has work now. */
static int loop_timeout(uv_loop_t *loop) {
    libuv.uv_update_time(loop);
    return libuv.uv_backend_timeout(loop);
}

/* Waits, and serves one turn. Returns whether the loop must poll now. */
static bool wait_once(Poller *self, int timeout) {
    struct epoll_event events[EVENTS];
    int count;
    Py_BEGIN_ALLOW_THREADS
    count = epoll_wait(self->fd, events, EVENTS, timeout);
    Py_END_ALLOW_THREADS
    if (count <= 0) /* the timeout, or a signal */
        return true;
    self->in_turn = true; /* a turn follows, so none must be planned */
    int result = note_events(self, events, count);
    self->in_turn = false;
    if (result < 0)
        PyErr_WriteUnraisable((PyObject *)self);
    if (events[0].data.u64 == LOOP_EVENT) { /* for example a message that drains a backend, and then a request */
        if (count > 1)
            libuv.uv_check_start(self->check, after_poll);
        return true;
    }
    libuv.uv_update_time(self->loop); /* new timers count from this time */
    serve_ready(self);
    for (int at = 1; at < count; at++)
        if (events[at].data.u64 == LOOP_EVENT)
            return true;
    return count == EVENTS; /* the loop's event may be among the unreported ones */
}

static void before_poll(uv_handle_t *prepare) {
    PyGILState_STATE gil = PyGILState_Ensure();
    Poller *self = (Poller *)Py_NewRef(prepare->data);
    uv_loop_t *loop = self->loop;
    libuv.uv_idle_stop(self->idle);
    int timeout = loop_timeout(loop);
    while (!wait_once(self, timeout)) {
        timeout = loop_timeout(loop); /* also 0 after `stop_waiting`, because handles are closing then */
        if (timeout == 0)
            break;
    }
    if (self->loop != NULL)
        libuv.uv_idle_start(self->idle, do_nothing);
    Py_DECREF(self);
    PyGILState_Release(gil);
}

static PyObject *start_waiting(Poller *self, PyObject *arguments) {
    const char *path;
    PyObject *capsule;
    if (!PyArg_ParseTuple(arguments, "yO", &path, &capsule))
        return NULL;
    uv_loop_t *loop = PyCapsule_GetPointer(capsule, NULL);
    if (loop == NULL)
        return NULL;
    if (self->loop != NULL)
        return PyErr_Format(PyExc_RuntimeError, "the poller is waiting already");
    if (!find_libuv(path))
        Py_RETURN_FALSE;
    self->prepare = malloc(libuv.uv_handle_size(UV_PREPARE));
    self->idle = malloc(libuv.uv_handle_size(UV_IDLE));
    self->check = malloc(libuv.uv_handle_size(UV_CHECK));
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = LOOP_EVENT};
    if (self->prepare == NULL || self->idle == NULL || self->check == NULL ||
        epoll_ctl(self->fd, EPOLL_CTL_ADD, libuv.uv_backend_fd(loop), &event) < 0) {
        free(self->prepare);
        free(self->idle);
        free(self->check);
        Py_RETURN_FALSE;
    }
    self->loop = loop;
    Py_INCREF(self); /* for the handles */
    libuv.uv_prepare_init(loop, self->prepare);
    libuv.uv_idle_init(loop, self->idle);
    libuv.uv_check_init(loop, self->check);
    self->prepare->data = self;
    self->idle->data = self;
    self->check->data = self;
    libuv.uv_prepare_start(self->prepare, before_poll);
    libuv.uv_idle_start(self->idle, do_nothing);
    Py_RETURN_TRUE;
}

static void free_handle(uv_handle_t *handle) { free(handle); }

static PyObject *stop_waiting(Poller *self, PyObject *Py_UNUSED(nothing)) {
    if (self->loop == NULL)
        Py_RETURN_NONE;
    if (epoll_ctl(self->fd, EPOLL_CTL_DEL, libuv.uv_backend_fd(self->loop), NULL) < 0)
        return PyErr_SetFromErrno(PyExc_OSError);
    libuv.uv_close(self->prepare, free_handle);
    libuv.uv_close(self->idle, free_handle);
    libuv.uv_close(self->check, free_handle);
    self->loop = NULL;
    int result = plan(self); /* transports may have waited for `after_poll` */
    Py_DECREF(self);
    return none_unless(result);
}
