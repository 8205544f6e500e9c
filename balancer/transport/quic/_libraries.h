/* Loads the libraries at run time, so that the extension builds without their headers. Each of their functions is a
 * pointer with the function's own name. A test compares our declarations with the real headers.
 */
#include <dlfcn.h>

#include "_gnutls.h"
#include "_ngtcp2.h"
#include "_nghttp3.h"

enum { OLDEST_NGTCP2 = 0x010b00, OLDEST_NGHTTP3 = 0x010800 };

#define DECLARE(result, name, arguments) static result(*name) arguments;
NGTCP2_FUNCTIONS(DECLARE)
CRYPTO_FUNCTIONS(DECLARE)
NGHTTP3_FUNCTIONS(DECLARE)
GNUTLS_FUNCTIONS(DECLARE)
#undef DECLARE

static ngtcp2_callbacks quic_callbacks; /* `_quic_callbacks.h` has our own members */
static int loaded;

/* Returns -1 if a file or a function is missing. `dlerror` then says which. */
static int find_functions(const char *const files[4]) {
    void *library, *found;
#define OPEN(file) \
    if ((library = dlopen(file, RTLD_NOW | RTLD_LOCAL)) == NULL) \
        return -1;
#define FIND(target, symbol) \
    if ((found = dlsym(library, symbol)) == NULL) \
        return -1; \
    target = found;
#define FUNCTION(result, name, arguments) FIND(name, #name)
#define CALLBACK(member) FIND(quic_callbacks.member, "ngtcp2_crypto_" #member "_cb")
    OPEN(files[0]) NGTCP2_FUNCTIONS(FUNCTION)
    OPEN(files[1]) CRYPTO_FUNCTIONS(FUNCTION) CRYPTO_CALLBACKS(CALLBACK)
    OPEN(files[2]) NGHTTP3_FUNCTIONS(FUNCTION)
    OPEN(files[3]) GNUTLS_FUNCTIONS(FUNCTION)
#undef OPEN
#undef FIND
#undef FUNCTION
#undef CALLBACK
    return 0;
}

static PyObject *load(PyObject *module, PyObject *args) {
    const char *files[4];
    if (!PyArg_ParseTuple(args, "ssss", &files[0], &files[1], &files[2], &files[3]))
        return NULL;
    if (find_functions(files))
        return PyErr_Format(PyExc_OSError, "%s", dlerror());
    const char *quic = ngtcp2_version(0)->version_str, *http = nghttp3_version(0)->version_str;
    if (ngtcp2_version(OLDEST_NGTCP2) == NULL || nghttp3_version(OLDEST_NGHTTP3) == NULL)
        return PyErr_Format(PyExc_OSError, "ngtcp2 %s and nghttp3 %s must be at least 1.11 and 1.8", quic, http);
    loaded = 1;
    return PyUnicode_FromFormat("ngtcp2 %s, nghttp3 %s, GnuTLS %s", quic, http, gnutls_check_version(NULL));
}

static void fill_random(uint8_t *bytes, size_t size) {
    if (gnutls_rnd(GNUTLS_RND_RANDOM, bytes, size))
        Py_FatalError("GnuTLS has no random numbers"); /* ngtcp2's callback for them cannot fail */
}
