/* The part of OpenSSL that the layer uses, declared as in its documentation (https://docs.openssl.org/).
 *
 * The functions come at run time from the library that Python's `ssl` has loaded, because a connection that this
 * library has created cannot be given to another copy. All of them exist since OpenSSL 1.1.1.
 */
#include <dlfcn.h>

typedef struct ssl_st SSL;
typedef struct bio_st BIO;
typedef struct bio_method_st BIO_METHOD;

enum { SSL_ERROR_WANT_READ = 2, SSL_ERROR_ZERO_RETURN = 6, SSL_READING = 3 };
enum { BIO_CTRL_FLUSH = 11, BIO_FLAGS_READ = 0x01, BIO_FLAGS_SHOULD_RETRY = 0x08, BIO_TYPE_SOURCE_SINK = 0x0400 };
enum { CRYPTO_EX_INDEX_SSL = 0 };

#define OPENSSL_FUNCTIONS(F)                                                                                           \
    F(void, BIO_clear_flags, (BIO *, int))                                                                             \
    F(int, BIO_get_new_index, (void))                                                                                  \
    F(BIO_METHOD *, BIO_meth_new, (int, const char *))                                                                 \
    F(int, BIO_meth_set_ctrl, (BIO_METHOD *, long (*)(BIO *, int, long, void *)))                                      \
    F(int, BIO_meth_set_read, (BIO_METHOD *, int (*)(BIO *, char *, int)))                                             \
    F(int, BIO_meth_set_write, (BIO_METHOD *, int (*)(BIO *, const char *, int)))                                      \
    F(BIO *, BIO_new, (const BIO_METHOD *))                                                                            \
    F(void, BIO_set_flags, (BIO *, int))                                                                               \
    F(void, BIO_set_init, (BIO *, int))                                                                                \
    F(int, CRYPTO_get_ex_new_index, (int, long, void *, void (*)(void *, void *, void *, int, long, void *), void *,   \
                                     void (*)(void *, void *, void *, int, long, void *)))                             \
    F(void, ERR_clear_error, (void))                                                                                   \
    F(unsigned long, ERR_peek_error, (void))                                                                           \
    F(unsigned long, ERR_peek_last_error, (void))                                                                      \
    F(const char *, ERR_reason_error_string, (unsigned long))                                                          \
    F(int, SSL_do_handshake, (SSL *))                                                                                  \
    F(int, SSL_get_error, (const SSL *, int))                                                                          \
    F(int, SSL_in_init, (const SSL *))                                                                                 \
    F(int, SSL_read, (SSL *, void *, int))                                                                             \
    F(void, SSL_set_bio, (SSL *, BIO *, BIO *))                                                                        \
    F(int, SSL_shutdown, (SSL *))                                                                                      \
    F(int, SSL_want, (const SSL *))                                                                                    \
    F(int, SSL_write, (SSL *, const void *, int))

#define DECLARE(result, name, parameters) result(*name) parameters;
static struct {
    OPENSSL_FUNCTIONS(DECLARE)
} openssl;

/* Finds the functions in the loaded file `path`, or in the program if `path` is NULL. Returns the name of a missing
 * one, or NULL. */
static const char *find_openssl(const char *path) {
    void *library = dlopen(path, RTLD_NOW | RTLD_NOLOAD);
#define FIND(result, name, parameters)                                                                                 \
    if (library == NULL || (*(void **)&openssl.name = dlsym(library, #name)) == NULL)                                  \
        return #name;
    OPENSSL_FUNCTIONS(FIND)
    return NULL;
}
