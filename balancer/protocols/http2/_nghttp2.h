/* The part of libnghttp2 that `_session.c` and `_client.c` use, declared as in its documentation (https://nghttp2.org/documentation/).
 *
 * The library is loaded at run time. So the extension can be built without the header files of libnghttp2, and the
 * balancer starts without the library. All versions of libnghttp2.so.14 have these types and functions, except the
 * functions that are marked as optional. `Python.h` must be included first.
 */
#include <dlfcn.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/types.h>

enum { FRAME_DATA = 0, FRAME_HEADERS = 1, FRAME_PRIORITY = 2, FRAME_RST_STREAM = 3, FRAME_SETTINGS = 4, FRAME_PING = 6,
       FRAME_GOAWAY = 7, FRAME_WINDOW_UPDATE = 8, FRAME_CONTINUATION = 9, FRAME_PRIORITY_UPDATE = 16 };
enum { FLAG_NONE = 0, FLAG_END_STREAM = 1, FLAG_ACK = 1, FLAG_END_HEADERS = 4 };
enum { DATA_FLAG_EOF = 1, DATA_FLAG_NO_END_STREAM = 2, DATA_FLAG_NO_COPY = 4 };
enum { FIELD_NO_INDEX = 1 };
enum { SETTING_ENABLE_PUSH = 2,
       SETTING_MAX_CONCURRENT_STREAMS = 3, SETTING_INITIAL_WINDOW_SIZE = 4, SETTING_MAX_HEADER_LIST_SIZE = 6,
       SETTING_NO_RFC7540_PRIORITIES = 9 };
enum { ERR_WOULDBLOCK = -504, ERR_DEFERRED = -508, ERR_TEMPORAL_CALLBACK_FAILURE = -521,
       ERR_CANCEL = -535, ERR_NOMEM = -901,
       ERR_CALLBACK_FAILURE = -902, ERR_FLOODED = -904, ERR_TOO_MANY_CONTINUATIONS = -905 };
enum { CODE_NO_ERROR = 0, CODE_PROTOCOL_ERROR = 1, CODE_INTERNAL_ERROR = 2, CODE_STREAM_CLOSED = 5, CODE_FRAME_SIZE_ERROR = 6,
       CODE_REFUSED_STREAM = 7, CODE_ENHANCE_YOUR_CALM = 11 };

typedef struct nghttp2_session nghttp2_session;
typedef struct nghttp2_session_callbacks nghttp2_session_callbacks;
typedef struct nghttp2_option nghttp2_option;

typedef struct {
    uint8_t *name, *value;
    size_t namelen, valuelen;
    uint8_t flags;
} nghttp2_nv;

typedef struct {
    size_t length;
    int32_t stream_id;
    uint8_t type, flags, reserved;
} nghttp2_frame_hd;

typedef struct {
    int32_t settings_id;
    uint32_t value;
} nghttp2_settings_entry;

typedef struct {
    uint32_t urgency;
    int inc;
} nghttp2_extpri;

typedef struct {
    int age, version_num;
    const char *version_str;
} nghttp2_info; /* more fields follow */

typedef union {
    int fd;
    void *ptr;
} nghttp2_data_source;

typedef struct {
    nghttp2_data_source source;
    ssize_t (*read_callback)(nghttp2_session *, int32_t, uint8_t *, size_t, uint32_t *, nghttp2_data_source *, void *);
} nghttp2_data_provider;

typedef struct {
    void *user_data;
    void *(*malloc)(size_t, void *);
    void (*free)(void *, void *);
    void *(*calloc)(size_t, size_t, void *);
    void *(*realloc)(void *, size_t, void *);
} nghttp2_mem;

/* The library passes a union of all frames. Each of them begins with these fields. */
typedef struct {
    nghttp2_frame_hd hd;
    uint32_t error_code;  /* of RST_STREAM */
    uint32_t goaway_code; /* of GOAWAY */
} nghttp2_frame;

/* Each function: its result, its name without "nghttp2_", and its arguments. */
#define NGHTTP2_FUNCTIONS(F)                                                                                            \
    F(nghttp2_info *, version, (int))                                                                                   \
    F(const char *, strerror, (int))                                                                                    \
    F(int, option_new, (nghttp2_option **))                                                                             \
    F(void, option_del, (nghttp2_option *))                                                                             \
    F(void, option_set_no_auto_window_update, (nghttp2_option *, int))                                                  \
    F(void, option_set_no_closed_streams, (nghttp2_option *, int))                                                      \
    F(void, option_set_no_http_messaging, (nghttp2_option *, int))                                                      \
    F(void, option_set_max_outbound_ack, (nghttp2_option *, size_t))                                                    \
    F(void, option_set_max_send_header_block_length, (nghttp2_option *, size_t))                                        \
    F(void, option_set_user_recv_extension_type, (nghttp2_option *, uint8_t))                                           \
    F(int, session_callbacks_new, (nghttp2_session_callbacks **))                                                       \
    F(void, session_callbacks_del, (nghttp2_session_callbacks *))                                                       \
    F(void, session_callbacks_set_on_begin_frame_callback,                                                              \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame_hd *, void *)))                      \
    F(void, session_callbacks_set_on_begin_headers_callback,                                                            \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame *, void *)))                         \
    F(void, session_callbacks_set_on_header_callback,                                                                   \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame *, const uint8_t *, size_t,          \
                                            const uint8_t *, size_t, uint8_t, void *)))                                 \
    F(void, session_callbacks_set_on_invalid_header_callback,                                                           \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame *, const uint8_t *, size_t,          \
                                            const uint8_t *, size_t, uint8_t, void *)))                                 \
    F(void, session_callbacks_set_on_invalid_frame_recv_callback,                                                       \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame *, int, void *)))                    \
    F(void, session_callbacks_set_on_frame_recv_callback,                                                               \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame *, void *)))                         \
    F(void, session_callbacks_set_on_frame_send_callback,                                                               \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame *, void *)))                         \
    F(void, session_callbacks_set_on_frame_not_send_callback,                                                           \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame *, int, void *)))                    \
    F(void, session_callbacks_set_on_extension_chunk_recv_callback,                                                     \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, const nghttp2_frame_hd *, const uint8_t *, size_t,       \
                                            void *)))                                                                   \
    F(void, session_callbacks_set_unpack_extension_callback,                                                            \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, void **, const nghttp2_frame_hd *, void *)))             \
    F(void, session_callbacks_set_on_data_chunk_recv_callback,                                                          \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, uint8_t, int32_t, const uint8_t *, size_t, void *)))     \
    F(void, session_callbacks_set_on_stream_close_callback,                                                             \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, int32_t, uint32_t, void *)))                             \
    F(void, session_callbacks_set_send_callback,                                                                        \
      (nghttp2_session_callbacks *, ssize_t (*)(nghttp2_session *, const uint8_t *, size_t, int, void *)))              \
    F(void, session_callbacks_set_send_data_callback,                                                                   \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, nghttp2_frame *, const uint8_t *, size_t,                \
                                            nghttp2_data_source *, void *)))                                            \
    F(int, session_server_new3,                                                                                         \
      (nghttp2_session **, const nghttp2_session_callbacks *, void *, const nghttp2_option *, nghttp2_mem *))           \
    F(int, session_client_new3,                                                                                         \
      (nghttp2_session **, const nghttp2_session_callbacks *, void *, const nghttp2_option *, nghttp2_mem *))           \
    F(ssize_t, session_mem_send, (nghttp2_session *, const uint8_t **))                                                 \
    F(int, session_consume_connection, (nghttp2_session *, size_t))                                                     \
    F(int32_t, submit_request,                                                                                          \
      (nghttp2_session *, const void *, const nghttp2_nv *, size_t, const nghttp2_data_provider *, void *))             \
    F(void, session_del, (nghttp2_session *))                                                                           \
    F(ssize_t, session_mem_recv, (nghttp2_session *, const uint8_t *, size_t))                                          \
    F(int, session_send, (nghttp2_session *))                                                                           \
    F(int, session_want_read, (nghttp2_session *))                                                                      \
    F(int, session_want_write, (nghttp2_session *))                                                                     \
    F(void *, session_get_stream_user_data, (nghttp2_session *, int32_t))                                               \
    F(int, session_set_stream_user_data, (nghttp2_session *, int32_t, void *))                                          \
    F(int, session_set_local_window_size, (nghttp2_session *, uint8_t, int32_t, int32_t))                               \
    F(int32_t, session_get_local_window_size, (nghttp2_session *))                                                      \
    F(int32_t, session_get_stream_local_window_size, (nghttp2_session *, int32_t))                                      \
    F(int32_t, session_get_remote_window_size, (nghttp2_session *))                                                     \
    F(uint32_t, session_get_remote_settings, (nghttp2_session *, int))                                                  \
    F(int32_t, session_get_stream_remote_window_size, (nghttp2_session *, int32_t))                                     \
    F(int, session_resume_data, (nghttp2_session *, int32_t))                                                           \
    F(size_t, session_get_outbound_queue_size, (nghttp2_session *))                                                     \
    F(int, submit_settings, (nghttp2_session *, uint8_t, const nghttp2_settings_entry *, size_t))                       \
    F(int, submit_headers,                                                                                              \
      (nghttp2_session *, uint8_t, int32_t, const void *, const nghttp2_nv *, size_t, void *))                          \
    F(int, submit_response,                                                                                             \
      (nghttp2_session *, int32_t, const nghttp2_nv *, size_t, const nghttp2_data_provider *))                          \
    F(int, submit_trailer, (nghttp2_session *, int32_t, const nghttp2_nv *, size_t))                                    \
    F(int, submit_rst_stream, (nghttp2_session *, uint8_t, int32_t, uint32_t))                                          \
    F(int, submit_window_update, (nghttp2_session *, uint8_t, int32_t, int32_t))                                        \
    F(int, submit_shutdown_notice, (nghttp2_session *))                                                                 \
    F(int, submit_ping, (nghttp2_session *, uint8_t, const uint8_t *))                                                  \
    F(int, submit_goaway, (nghttp2_session *, uint8_t, int32_t, uint32_t, const uint8_t *, size_t))                     \
    F(int32_t, session_get_last_proc_stream_id, (nghttp2_session *))

/* Functions that old versions do not have. They are NULL then. */
#define NGHTTP2_OPTIONAL(F)                                                                                             \
    F(void, session_callbacks_set_error_callback2,                                                                      \
      (nghttp2_session_callbacks *, int (*)(nghttp2_session *, int, const char *, size_t, void *)))                     \
    F(void, option_set_no_rfc9113_leading_and_trailing_ws_validation, (nghttp2_option *, int))                          \
    F(void, option_set_max_continuations, (nghttp2_option *, size_t))                                                   \
    F(void, option_set_stream_reset_rate_limit, (nghttp2_option *, uint64_t, uint64_t))                                 \
    F(int, session_change_extpri_stream_priority, (nghttp2_session *, int32_t, const nghttp2_extpri *, int))

#define DECLARE(result, name, arguments) result(*name) arguments;
typedef struct {
    NGHTTP2_FUNCTIONS(DECLARE)
    NGHTTP2_OPTIONAL(DECLARE)
} Library;
#undef DECLARE

static Library nghttp2; /* all functions are NULL until the library is loaded */

/* Loads the library from a file or by its name. Returns NULL, or the reason why it cannot be used. */
static const char *load_nghttp2(const char *name) {
    static char missing[100];
    void *library = dlopen(name, RTLD_NOW | RTLD_LOCAL);
    Library found;

    if (library == NULL)
        return dlerror();
#define FIND(result, function, arguments) found.function = (result(*) arguments)dlsym(library, "nghttp2_" #function);
#define NEED(result, function, arguments)                                                                               \
    FIND(result, function, arguments)                                                                                   \
    if (found.function == NULL) {                                                                                       \
        snprintf(missing, sizeof missing, "it is too old: nghttp2_%s is missing", #function);                           \
        dlclose(library);                                                                                               \
        return missing;                                                                                                 \
    }
    NGHTTP2_FUNCTIONS(NEED)
    NGHTTP2_OPTIONAL(FIND)
#undef NEED
#undef FIND
    nghttp2 = found;
    return NULL;
}

/* The function `load` of both extensions. */
static PyObject *load(PyObject *Py_UNUSED(module), PyObject *name) {
    const char *file = PyUnicode_AsUTF8(name);
    if (file == NULL)
        return NULL;
    const char *reason = load_nghttp2(file);
    if (reason != NULL)
        return PyErr_Format(PyExc_OSError, "%s", reason);
    return PyUnicode_FromString(nghttp2.version(0)->version_str);
}
