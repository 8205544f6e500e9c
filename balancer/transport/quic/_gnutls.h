/* The part of GnuTLS 3.7 that we use (https://gnutls.org/manual/). */
enum { GNUTLS_SERVER = 1, GNUTLS_CRD_CERTIFICATE = 1, GNUTLS_X509_FMT_PEM = 1, GNUTLS_ALPN_MANDATORY = 1,
       GNUTLS_RND_RANDOM = 1, GNUTLS_A_UNEXPECTED_MESSAGE = 10 };
enum { GNUTLS_E_INTERNAL_ERROR = -59, GNUTLS_E_UNRECOGNIZED_NAME = -294, GNUTLS_E_NO_APPLICATION_PROTOCOL = -344 };

typedef struct gnutls_session_int *gnutls_session_t;
typedef struct gnutls_priority_st *gnutls_priority_t;
typedef struct gnutls_certificate_credentials_st *gnutls_certificate_credentials_t;

typedef struct {
    unsigned char *data;
    unsigned int size;
} gnutls_datum_t;

#define GNUTLS_FUNCTIONS(F) \
    F(const char *, gnutls_check_version, (const char *)) \
    F(const char *, gnutls_strerror, (int)) \
    F(int, gnutls_rnd, (unsigned int, void *, size_t)) \
    F(int, gnutls_init, (gnutls_session_t *, unsigned int)) \
    F(void, gnutls_deinit, (gnutls_session_t)) \
    F(int, gnutls_priority_init, (gnutls_priority_t *, const char *, const char **)) \
    F(int, gnutls_priority_set, (gnutls_session_t, gnutls_priority_t)) \
    F(int, gnutls_certificate_allocate_credentials, (gnutls_certificate_credentials_t *)) \
    F(void, gnutls_certificate_free_credentials, (gnutls_certificate_credentials_t)) \
    F(int, gnutls_certificate_set_x509_key_mem, \
      (gnutls_certificate_credentials_t, const gnutls_datum_t *, const gnutls_datum_t *, unsigned int)) \
    F(int, gnutls_credentials_set, (gnutls_session_t, unsigned int, void *)) \
    F(void, gnutls_handshake_set_post_client_hello_function, (gnutls_session_t, int (*)(gnutls_session_t))) \
    F(int, gnutls_server_name_get, (gnutls_session_t, void *, size_t *, unsigned int *, unsigned int)) \
    F(int, gnutls_alpn_set_protocols, (gnutls_session_t, const gnutls_datum_t *, unsigned int, unsigned int)) \
    F(int, gnutls_alpn_get_selected_protocol, (gnutls_session_t, gnutls_datum_t *)) \
    F(int, gnutls_session_ticket_enable_server, (gnutls_session_t, const gnutls_datum_t *)) \
    F(int, gnutls_session_is_resumed, (gnutls_session_t)) \
    F(const char *, gnutls_ciphersuite_get, (gnutls_session_t)) \
    F(void, gnutls_session_set_ptr, (gnutls_session_t, void *)) \
    F(void *, gnutls_session_get_ptr, (gnutls_session_t))
