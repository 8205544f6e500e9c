/* The functions of libuv that the layer calls. They come from uvloop's copy, so the build needs no headers. */
typedef struct uv_loop_s uv_loop_t;
typedef struct {
    void *data; /* the first field is for the user; `uv_handle_size` has the whole size */
} uv_handle_t;
typedef void (*uv_callback)(uv_handle_t *);

enum { UV_CHECK = 2, UV_IDLE = 6, UV_PREPARE = 9 }; /* of uv_handle_type */

#define LIBUV_FUNCTIONS(F)                                                                                             \
    F(int, uv_backend_fd, (const uv_loop_t *))                                                                         \
    F(int, uv_backend_timeout, (const uv_loop_t *))                                                                    \
    F(int, uv_check_init, (uv_loop_t *, uv_handle_t *))                                                                \
    F(int, uv_check_start, (uv_handle_t *, uv_callback))                                                               \
    F(int, uv_check_stop, (uv_handle_t *))                                                                             \
    F(void, uv_close, (uv_handle_t *, uv_callback))                                                                    \
    F(size_t, uv_handle_size, (int))                                                                                   \
    F(int, uv_idle_init, (uv_loop_t *, uv_handle_t *))                                                                 \
    F(int, uv_idle_start, (uv_handle_t *, uv_callback))                                                                \
    F(int, uv_idle_stop, (uv_handle_t *))                                                                              \
    F(int, uv_prepare_init, (uv_loop_t *, uv_handle_t *))                                                              \
    F(int, uv_prepare_start, (uv_handle_t *, uv_callback))                                                             \
    F(void, uv_update_time, (uv_loop_t *))                                                                             \
    F(unsigned, uv_version, (void))

static struct {
    LIBUV_FUNCTIONS(DECLARE)
} libuv;

/* Finds the functions in the loaded file `path`. Returns whether all are there, in a version that suits: from 1.45 on,
 * timers follow the poll, and `uv_backend_timeout` knows of descriptors that are not registered yet. */
static bool find_libuv(const char *path) {
    void *library = dlopen(path, RTLD_NOW | RTLD_NOLOAD);
#define FIND_IN_LIBUV(result, name, parameters)                                                                        \
    if (library == NULL || (*(void **)&libuv.name = dlsym(library, #name)) == NULL)                                    \
        return false;
    LIBUV_FUNCTIONS(FIND_IN_LIBUV)
    return libuv.uv_version() >= (1 << 16 | 45 << 8) && libuv.uv_version() < 2 << 16;
}
