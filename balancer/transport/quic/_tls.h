/* The type `Certificates`, and the TLS session of a connection. Early data (0-RTT) is never enabled. */
enum { HANDSHAKE_BYTES = 16384 }; /* from a client at each level; a ClientHello with post-quantum keys has 2 KiB */

/* QUIC needs TLS 1.3 without its disguise for middleboxes. The large finite-field groups would block the event loop. */
static const char PRIORITIES[] = "NORMAL:-VERS-ALL:+VERS-TLS1.3:%DISABLE_TLS13_COMPAT_MODE:-GROUP-DH-ALL:"
                                 "-CIPHER-ALL:+AES-128-GCM:+AES-256-GCM:+CHACHA20-POLY1305";
static gnutls_priority_t priorities;

typedef struct {
    PyObject_HEAD
    gnutls_certificate_credentials_t credentials;
} Certificates;

static int add_pair(Certificates *self, PyObject *pair) {
    unsigned char *chain, *key;
    Py_ssize_t chain_size, key_size;
    if (!PyArg_Parse(pair, "(y#y#)", &chain, &chain_size, &key, &key_size))
        return -1;
    int result = gnutls_certificate_set_x509_key_mem(self->credentials, &(gnutls_datum_t){chain, (unsigned int)chain_size},
                                                     &(gnutls_datum_t){key, (unsigned int)key_size}, GNUTLS_X509_FMT_PEM);
    if (result >= 0)
        return 0;
    PyErr_Format(PyExc_ValueError, "GnuTLS cannot use a certificate with its key: %s", gnutls_strerror(result));
    return -1;
}

static PyObject *Certificates_new(PyTypeObject *type, PyObject *args, PyObject *names) {
    PyObject *pairs;
    if (!PyArg_ParseTuple(args, "O!", &PyList_Type, &pairs))
        return NULL;
    if (!loaded)
        return PyErr_Format(PyExc_RuntimeError, "the libraries are not loaded");
    if (PyList_GET_SIZE(pairs) == 0)
        return PyErr_Format(PyExc_ValueError, "at least one certificate is needed");
    Certificates *self = (Certificates *)type->tp_alloc(type, 0);
    if (self != NULL && gnutls_certificate_allocate_credentials(&self->credentials)) {
        Py_DECREF(self);
        return PyErr_NoMemory();
    }
    for (Py_ssize_t i = 0; self != NULL && i < PyList_GET_SIZE(pairs); i++)
        if (add_pair(self, PyList_GET_ITEM(pairs, i)))
            Py_CLEAR(self);
    return (PyObject *)self;
}

static void Certificates_dealloc(Certificates *self) {
    if (self->credentials != NULL)
        gnutls_certificate_free_credentials(self->credentials);
    Py_TYPE(self)->tp_free(self);
}

static PyTypeObject CertificatesType = {
    PyVarObject_HEAD_INIT(NULL, 0).tp_name = "balancer.transport.quic._quic.Certificates",
    .tp_basicsize = sizeof(Certificates),
    .tp_new = Certificates_new,
    .tp_dealloc = (destructor)Certificates_dealloc,
};

static PyObject *read_server_name(gnutls_session_t tls) {
    char name[256];
    size_t size = sizeof name;
    unsigned int type;
    if (gnutls_server_name_get(tls, name, &size, &type, 0))
        size = 0;
    size -= size && name[size - 1] == '.';
    for (size_t i = 0; i < size; i++)
        name[i] = (char)Py_TOLOWER(name[i]);
    return PyUnicode_DecodeLatin1(name, (Py_ssize_t)size, NULL);
}

static int on_client_hello(gnutls_session_t tls) {
    Connection *self = OWNER(gnutls_session_get_ptr(tls), Connection, reference);
    gnutls_datum_t protocol;
    if (gnutls_alpn_get_selected_protocol(tls, &protocol))
        return GNUTLS_E_NO_APPLICATION_PROTOCOL;
    if (self->server_name != NULL) /* the second hello, after a HelloRetryRequest */
        return 0;
    if ((self->server_name = read_server_name(tls)) != NULL)
        self->certificates = PyObject_CallOneArg(self->server->choose, self->server_name);
    if (self->certificates == Py_None)
        return GNUTLS_E_UNRECOGNIZED_NAME;
    if (self->certificates != NULL && Py_IS_TYPE(self->certificates, &CertificatesType))
        return gnutls_credentials_set(tls, GNUTLS_CRD_CERTIFICATE, ((Certificates *)self->certificates)->credentials);
    if (self->certificates != NULL)
        PyErr_SetString(PyExc_TypeError, "choose must return Certificates or None");
    PyErr_WriteUnraisable(self->server->choose);
    return GNUTLS_E_INTERNAL_ERROR;
}

/* A client has nothing to say in TLS after its handshake. GnuTLS would obey a KeyUpdate (RFC 9001 section 6). */
static int on_tls_data(ngtcp2_conn *quic, ngtcp2_encryption_level level, uint64_t offset, const uint8_t *bytes,
                       size_t size, void *data) {
    if (level != NGTCP2_ENCRYPTION_LEVEL_1RTT && offset + size <= HANDSHAKE_BYTES)
        return ngtcp2_crypto_recv_crypto_data_cb(quic, level, offset, bytes, size, data);
    ngtcp2_conn_set_tls_alert(quic, GNUTLS_A_UNEXPECTED_MESSAGE);
    return NGTCP2_ERR_CRYPTO;
}

static ngtcp2_conn *quic_of(ngtcp2_crypto_conn_ref *reference) { return OWNER(reference, Connection, reference)->quic; }

static int start_tls(Connection *self) {
    gnutls_datum_t protocol = {(unsigned char *)"h3", 2}, key = {self->server->ticket_key, TICKET_KEY_BYTES};
    gnutls_session_t tls;
    if (gnutls_init(&tls, GNUTLS_SERVER))
        return -1;
    self->tls = tls;
    self->reference.get_conn = quic_of;
    gnutls_session_set_ptr(tls, &self->reference);
    gnutls_handshake_set_post_client_hello_function(tls, on_client_hello);
    ngtcp2_conn_set_tls_native_handle(self->quic, tls);
    return -(gnutls_priority_set(tls, priorities) || gnutls_session_ticket_enable_server(tls, &key)
             || ngtcp2_crypto_gnutls_configure_server_session(tls)
             || gnutls_alpn_set_protocols(tls, &protocol, 1, GNUTLS_ALPN_MANDATORY));
}
