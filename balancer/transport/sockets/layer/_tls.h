/* Encrypts and decrypts the records of a connection whose handshake Python's `ssl` has completed.
 *
 * OpenSSL never touches the socket. It reads from `incoming` and writes to `outgoing`, through a BIO of ours. So one
 * system call carries many records, no write of OpenSSL has to be repeated, and a connection holds only the start of an
 * incomplete record.
 *
 * Content waits in `held`, and a close_notify behind it, in two cases:
 *
 * - The kernel has no room for a large write. `held` has references, so slow clients share one file, and each has only
 *   a few records of its own. `send_held` follows when the queue is empty.
 * - A later handshake message, such as a session ticket, has arrived only in part, so OpenSSL writes nothing.
 *   `send_held` follows the next read.
 *
 * Invariant: all connections share these buffers. Nothing that can run Python code, or release the GIL, comes between
 * filling a buffer and using it.
 */
#define READ (256 * 1024)   /* bytes in one read; fewer make large bodies dearer */
#define RECORD (16 * 1024)  /* the most content of a record (RFC 8446 section 5.1) */
#define FEW_RECORDS (80 * 1024) /* bytes that are encrypted without asking the kernel: 64 KiB and their framing */
#define ANSWERS (64 * 1024) /* bytes of alerts that may wait for a peer that provokes them and does not read */

static struct {
    char data[READ];
    size_t at, size;
} incoming;

static struct {
    char data[READ + 2 * RECORD]; /* encryption stops when READ bytes are there */
    size_t size;
    Transport *direct; /* while it is set, a record goes to this socket, and only what that refuses to `data` */
    int error;         /* of that socket, or 0 */
} outgoing;

static char content[READ + 2 * RECORD]; /* a record that began in an earlier read adds to the content of this one */

static BIO_METHOD *buffers;      /* NULL until `load` has found OpenSSL */
static PyObject *make_tls_error; /* returns the exception for a reason of OpenSSL */
static _Thread_local SSL *newest;

static int read_incoming(BIO *bio, char *target, int most) {
    size_t size = Py_MIN((size_t)most, incoming.size - incoming.at);
    if (size == 0) {
        openssl.BIO_set_flags(bio, BIO_FLAGS_READ | BIO_FLAGS_SHOULD_RETRY);
        return -1;
    }
    memcpy(target, incoming.data + incoming.at, size);
    incoming.at += size;
    return (int)size;
}

/* Returns the number of bytes that need no copy, because the kernel has taken them. */
static size_t send_directly(const char *record, size_t size) {
    Transport *transport = outgoing.direct;
    outgoing.direct = NULL;
    ssize_t taken = transport == NULL ? 0 : send_now(transport, record, size);
    if (taken < 0 && !would_block())
        outgoing.error = errno;
    return taken < 0 ? 0 : (size_t)taken;
}

static int write_outgoing(BIO *bio, const char *source, int size) {
    if ((size_t)size > sizeof outgoing.data - outgoing.size) { /* only a flood of alerts can do this */
        openssl.BIO_clear_flags(bio, BIO_FLAGS_READ | BIO_FLAGS_SHOULD_RETRY);
        return -1;
    }
    size_t taken = send_directly(source, (size_t)size);
    memcpy(outgoing.data + outgoing.size, source + taken, (size_t)size - taken);
    outgoing.size += (size_t)size - taken;
    return size;
}

static long control(BIO *Py_UNUSED(bio), int command, long Py_UNUSED(number), void *Py_UNUSED(pointer)) {
    return command == BIO_CTRL_FLUSH;
}

/* Python does not reveal the address of a connection. OpenSSL does, to this callback for each new one. */
static void note_newest(void *ssl, void *Py_UNUSED(value), void *Py_UNUSED(values), int Py_UNUSED(index),
                        long Py_UNUSED(number), void *Py_UNUSED(pointer)) {
    newest = ssl;
}

static bool prepare_openssl(void) {
    BIO_METHOD *method = openssl.BIO_meth_new(openssl.BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "balancer");
    if (method != NULL && openssl.BIO_meth_set_read(method, read_incoming) &&
        openssl.BIO_meth_set_write(method, write_outgoing) && openssl.BIO_meth_set_ctrl(method, control) &&
        openssl.CRYPTO_get_ex_new_index(CRYPTO_EX_INDEX_SSL, 0, NULL, note_newest, NULL, NULL) >= 0)
        buffers = method;
    return buffers != NULL;
}

/* Returns the reason of the last failure, and empties OpenSSL's queue of errors for the next connection. */
static const char *take_reason(void) {
    const char *reason = openssl.ERR_reason_error_string(openssl.ERR_peek_last_error());
    openssl.ERR_clear_error();
    return reason != NULL ? reason : "unknown error";
}

static int lose_by_reason(Transport *self, const char *reason) {
    PyObject *error = PyObject_CallFunction(make_tls_error, "s", reason);
    int result = error == NULL ? -1 : lose(self, error);
    Py_XDECREF(error);
    return result;
}

static bool is_shut(Transport *self) { return self->ended || self->write_failed || (self->sends_fin && self->notified); }

static int transmit_outgoing(Transport *self) {
    size_t size = outgoing.size;
    outgoing.size = 0;
    return size == 0 || is_shut(self) ? 0 : transmit(self, outgoing.data, size, NULL);
}

/* Keeps `data` from `start` on, behind all content that is held. `owner` is as in `transmit`. */
static int hold(Transport *self, const char *data, size_t size, PyObject *owner, size_t start) {
    PyObject *part = owner != NULL ? Py_NewRef(owner) : PyBytes_FromStringAndSize(data, (Py_ssize_t)size);
    if (part != NULL && self->held == NULL) {
        PyObject *parts = PyList_New(0);
        Held *held = parts == NULL ? NULL : PyMem_Malloc(sizeof *held);
        if (held == NULL) {
            Py_XDECREF(parts);
            Py_DECREF(part);
            PyErr_NoMemory();
            return -1;
        }
        *held = (Held){.parts = parts, .taken = start};
        self->held = held;
    }
    int result = part == NULL ? -1 : PyList_Append(self->held->parts, part);
    if (result == 0)
        self->held->size += size - start;
    Py_XDECREF(part);
    return result;
}

/* Returns how many of the next `left` bytes to encrypt and send together. 0 means that they wait for the kernel. */
static size_t next_portion(Transport *self, size_t left) {
    if (left <= FEW_RECORDS)
        return left;
    if (self->unsent > 0)
        return 0;
    size_t room = room_in_kernel(self) / RECORD * RECORD;
    return Py_MIN(left, Py_MIN(room, READ));
}

/* Returns the number of bytes that need not be held, or -1. */
static Py_ssize_t encrypt_some(Transport *self, const char *data, size_t size) {
    for (size_t at = 0, end = 0; at < size && !self->ended && !self->write_failed;) {
        if (at == end && (end += next_portion(self, size - at)) == at)
            return (Py_ssize_t)at;
        bool is_alone = size <= RECORD && outgoing.size == 0 && self->unsent == 0;
        outgoing.direct = is_alone && !is_shut(self) ? self : NULL;
        outgoing.error = 0;
        int taken = openssl.SSL_write(self->ssl, data + at, (int)Py_MIN(end - at, RECORD));
        outgoing.direct = NULL;
        if (outgoing.error != 0) {
            outgoing.size = 0;
            return fail_output(self, outgoing.error) < 0 ? -1 : (Py_ssize_t)size;
        }
        if (taken <= 0) {
            if (openssl.SSL_in_init(self->ssl) && openssl.SSL_want(self->ssl) == SSL_READING && !self->peer_closed)
                return transmit_outgoing(self) < 0 ? -1 : (Py_ssize_t)(self->ended || self->write_failed ? size : at);
            outgoing.size = 0;
            return lose_by_reason(self, take_reason()) < 0 ? -1 : (Py_ssize_t)size;
        }
        at += (size_t)taken;
        if ((at == end || outgoing.size >= READ) && transmit_outgoing(self) < 0)
            return -1;
    }
    return (Py_ssize_t)size;
}

static int encrypt_and_transmit(Transport *self, const char *data, size_t size, PyObject *owner) {
    Py_ssize_t done = self->held != NULL ? 0 : encrypt_some(self, data, size);
    return done < 0 ? -1 : (size_t)done < size ? hold(self, data, size, owner, (size_t)done) : 0;
}

/* Goes on until the kernel or OpenSSL takes no more. */
static int encrypt_held(Transport *self) {
    while (self->held != NULL && self->unsent == 0) {
        PyObject *part = Py_NewRef(PyList_GET_ITEM(self->held->parts, 0)); /* a failure drops the list */
        size_t left = (size_t)PyBytes_GET_SIZE(part) - self->held->taken;
        Py_ssize_t done = encrypt_some(self, PyBytes_AS_STRING(part) + self->held->taken, left);
        Py_DECREF(part);
        if (done < 0 || self->held == NULL)
            return done < 0 ? -1 : 0;
        self->held->size -= (size_t)done;
        self->held->taken = (size_t)done < left ? self->held->taken + (size_t)done : 0;
        if ((size_t)done < left)
            break;
        if (self->held->size == 0)
            drop_held(self);
        else if (PyList_SetSlice(self->held->parts, 0, 1, NULL) < 0)
            return -1;
    }
    return 0;
}

static int send_close_notify(Transport *self) {
    if (self->notified || self->held != NULL || (openssl.SSL_in_init(self->ssl) && !self->peer_closed))
        return 0;
    if (openssl.SSL_shutdown(self->ssl) < 0) { /* the connection is broken, so no answer can come */
        openssl.ERR_clear_error();
        self->peer_closed = true;
    }
    int result = transmit_outgoing(self);
    self->notified = true;
    return result;
}

/* Goes on with the held content, and then with the end that waits behind it. */
static int send_held(Transport *self) {
    if (self->held == NULL && self->notified)
        return 0;
    if (encrypt_held(self) < 0)
        return -1;
    if (self->ended || self->held != NULL || !(self->closing || self->sends_fin))
        return 0;
    return send_close_notify(self) < 0 ? -1 : self->unsent == 0 ? drained(self) : 0;
}

/* Returns the content of the first `size` bytes of `incoming`, up to a close_notify or a failure. Sets `reason` to that
 * of the failure, or to NULL. */
static PyObject *decrypt(Transport *self, size_t size, const char **reason) {
    size_t total = 0;
    *reason = NULL;
    incoming.at = 0;
    incoming.size = size;
    if (openssl.ERR_peek_error() != 0) /* left by other code; SSL_get_error would take it for ours */
        openssl.ERR_clear_error();
    while (incoming.at < size) {
        int result = openssl.SSL_read(self->ssl, content + total, (int)(sizeof content - total));
        if (result > 0) {
            total += (size_t)result;
            continue;
        }
        int kind = openssl.SSL_get_error(self->ssl, result);
        if (kind == SSL_ERROR_ZERO_RETURN)
            self->peer_closed = true;
        else if (kind != SSL_ERROR_WANT_READ)
            *reason = take_reason();
        else if (incoming.at < size) /* OpenSSL may stop after a record without content */
            continue;
        break;
    }
    incoming.at = incoming.size = 0;
    if (self->unsent > 0 && self->answers + outgoing.size > ANSWERS)
        *reason = "too many unread alerts";
    else if (self->unsent > 0)
        self->answers += outgoing.size;
    PyObject *data = PyBytes_FromStringAndSize(content, (Py_ssize_t)total);
    if (data == NULL)
        outgoing.size = 0;
    else if (transmit_outgoing(self) < 0)
        Py_CLEAR(data);
    return data;
}
