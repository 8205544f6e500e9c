/* An allocator that counts what ngtcp2 and nghttp3 hold for one connection. So one limit covers all their queues and
 * buffers. It refuses nothing itself: the server checks the count after each packet.
 */
#include <malloc.h>

static void *counted(void *block, void *count) {
    *(size_t *)count += malloc_usable_size(block);
    return block;
}

static void *counted_malloc(size_t size, void *count) { return counted(malloc(size), count); }

static void *counted_calloc(size_t items, size_t size, void *count) { return counted(calloc(items, size), count); }

static void counted_free(void *block, void *count) {
    *(size_t *)count -= malloc_usable_size(block);
    free(block);
}

static void *counted_realloc(void *block, size_t size, void *count) {
    size_t before = malloc_usable_size(block);
    void *moved = realloc(block, Py_MAX(size, 1));
    if (moved != NULL)
        *(size_t *)count -= before;
    return counted(moved, count);
}

static ngtcp2_mem counting_allocator(size_t *count) {
    return (ngtcp2_mem){count, counted_malloc, counted_free, counted_calloc, counted_realloc};
}
