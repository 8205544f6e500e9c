/* Reads the sockets of a batch in a row, before any of their protocols runs.
 *
 * Invariant: `ahead` counts as the front of the kernel's buffer. It has the bytes of the wire, so a protocol can still
 * pause, start TLS or change the size of its reads. Whoever asks the kernel for unread input must also ask for `ahead`.
 */
#define SLOT (FIRST_READ + 1088) /* this size spreads the slots over the sets of the processor's cache */

/* Whether `serve` would do nothing but a read of at least FIRST_READ bytes, with no end or error in sight. */
static bool may_read_ahead(Transport *self) {
    bool reads_otherwise = self->is_bulk || self->is_buffered || self->single_records || self->early || self->ahead;
    bool has_more_to_do = self->connecting || self->has_mark || self->peer_closed || buffered(self) > 0;
    return self->readable && self->reading && !reads_otherwise && !has_more_to_do;
}

static void read_ahead(Poller *poller, Py_ssize_t first, Py_ssize_t end) {
    static char slots[BATCH][SLOT];
    Call calls[BATCH];
    int count = 0;
    for (Py_ssize_t at = first; at < end; at++) {
        Transport *self = (Transport *)PyList_GET_ITEM(poller->ready, at);
        if (!may_read_ahead(self))
            continue;
        calls[count] = (Call){self, slots[count], FIRST_READ, NOT_MADE};
        count++;
    }
    if (count < 2)
        return;
    run_calls(calls, count, false);
    for (Call *call = calls; call < calls + count; call++) {
        Transport *self = call->transport;
        if (call->result != 0 && call->result < call->size) /* as in `receive`; the next read finds an end again */
            self->readable = false;
        if (call->result > 0 && (self->ahead = PyBytes_FromStringAndSize(call->data, call->result)) == NULL) {
            PyErr_Clear();
            call->result = -ENOMEM;
        }
    }
    for (Call *call = calls; call < calls + count; call++) /* only now, because this can run Python code */
        if (call->result < 0 && call->result != -EAGAIN && lose_by_errno(call->transport, -call->result) < 0)
            contain_failure(call->transport);
}
