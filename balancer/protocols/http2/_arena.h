/* The memory of one session of libnghttp2, which shrinks while the session is idle.
 *
 * A new session allocates 25 KB for its state, its tables and a frame buffer. Nearly all of these bytes stay zero, but
 * they occupy three pages. So each session gets pages of its own for them, an arena. `compact_idle` saves the words of
 * an idle arena that are not zero, and returns its pages to the kernel. `use_arena` writes the words back.
 *
 * Invariant: `use_arena` precedes each call of the library. The library then finds the same bytes at the same
 * addresses, so nothing here depends on what a version of the library stores in them.
 *
 * All later allocations are small or short-lived, and come from Python's allocator. So do all allocations of a session
 * that gets no arena. `Python.h` and `_nghttp2.h` must be included first.
 */
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum {
    PAGE = 4096,            /* with larger pages, an arena would cost more memory than it saves */
    ARENA_BYTES = 8 * PAGE, /* pages that are never written cost only addresses */
    MAPPED_AT_ONCE = 64,    /* arenas; the kernel limits the number of mappings */
    RESIDENT = 16,          /* free arenas that keep their pages, so that new sessions cause no page faults */
    ALIGNMENT = 16,         /* as that of malloc */
    GROUP = 64,             /* words that one mask describes */
};

typedef struct Arena {
    struct Arena *older, *newer; /* in the list of the arenas that are not compacted */
    uint64_t *words;             /* ARENA_BYTES, or NULL */
    size_t used;                 /* bytes */
    uint64_t *saved;  /* if compacted: for each group a mask of the words that are not zero, and then these words */
    uint64_t used_at; /* `ticks` at the last use */
    char filling;     /* allocations go into the arena */
} Arena;

/* Both ends of the list: `recent.newer` is the least recently used arena. */
static Arena recent = {.older = &recent, .newer = &recent};
static uint64_t ticks;                    /* calls of `compact_idle` */
static void **free_arenas;                /* a stack, with room for all arenas that were mapped */
static size_t free_count, mapped_count;

/* ---- the allocator of libnghttp2 */

static int is_in(const Arena *arena, const void *memory) {
    return (uintptr_t)memory - (uintptr_t)arena->words < arena->used;
}

static void *take_memory(size_t size, void *data) {
    Arena *arena = data;
    if (!arena->filling || size == 0 || size > ARENA_BYTES - arena->used)
        return PyMem_Malloc(size);
    void *memory = (char *)arena->words + arena->used;
    arena->used += (size + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
    return memory;
}

static void free_memory(void *memory, void *data) {
    if (memory != NULL && !is_in(data, memory))
        PyMem_Free(memory);
}

static void *take_zeros(size_t count, size_t size, void *data) {
    if (!((Arena *)data)->filling || count > ARENA_BYTES || size > ARENA_BYTES)
        return PyMem_Calloc(count, size);
    void *memory = take_memory(count * size, data);
    return memory == NULL ? NULL : memset(memory, 0, count * size);
}

static void *resize_memory(void *memory, size_t size, void *data) {
    Arena *arena = data;
    if (memory == NULL)
        return take_memory(size, data);
    if (!is_in(arena, memory))
        return PyMem_Realloc(memory, size);
    size_t most = arena->used - (size_t)((char *)memory - (char *)arena->words); /* at least the old size */
    void *moved = PyMem_Malloc(size);
    return moved == NULL ? NULL : memcpy(moved, memory, size < most ? size : most);
}

/* ---- compaction */

static void unlist(Arena *arena) {
    arena->older->newer = arena->newer;
    arena->newer->older = arena->older;
}

static void list_as_newest(Arena *arena) {
    arena->older = recent.older;
    arena->newer = &recent;
    recent.older = arena->older->newer = arena;
}

/* Afterwards the pages are zero, or unchanged if the kernel keeps them. The callers are right in both cases. */
static void return_pages(void *words) { madvise(words, ARENA_BYTES, MADV_DONTNEED); }

static size_t groups_of(const Arena *arena) { return (arena->used + 8 * GROUP - 1) / (8 * GROUP); }

static int is_zero(const uint64_t *group) {
    static const uint64_t zeros[GROUP];
    return memcmp(group, zeros, sizeof zeros) == 0;
}

/* Returns -1 if there is no memory for the saved words. */
static int compact(Arena *arena) {
    static uint64_t saved[ARENA_BYTES / 8 / GROUP * (1 + GROUP)];
    size_t count = 0;
    for (size_t group = 0; group < groups_of(arena); group++) {
        const uint64_t *words = arena->words + group * GROUP;
        uint64_t *mask = &saved[count++];
        *mask = 0;
        if (is_zero(words))
            continue;
        for (int at = 0; at < GROUP; at++)
            if (words[at]) {
                *mask |= UINT64_C(1) << at;
                saved[count++] = words[at];
            }
    }
    if ((arena->saved = PyMem_Malloc(8 * count)) == NULL)
        return -1;
    memcpy(arena->saved, saved, 8 * count);
    return_pages(arena->words);
    unlist(arena);
    return 0;
}

static void restore(Arena *arena) {
    const uint64_t *saved = arena->saved;
    for (size_t group = 0; group < groups_of(arena); group++) {
        uint64_t *word = arena->words + group * GROUP;
        for (uint64_t mask = *saved++; mask; mask >>= 1, word++)
            if (mask & 1)
                *word = *saved++;
    }
    PyMem_Free(arena->saved);
    arena->saved = NULL;
}

static void note_use(Arena *arena) {
    arena->used_at = ticks;
    if (arena->words == NULL)
        return;
    if (arena->saved != NULL)
        restore(arena);
    else
        unlist(arena);
    list_as_newest(arena);
}

/* Makes the arena usable until the next call of `compact_idle`. This cannot fail. */
static inline void use_arena(Arena *arena) {
    if (arena->used_at != ticks)
        note_use(arena);
}

/* Compacts up to `most` arenas that were not used since the last `age` calls began. Must not be called while the
 * library runs. */
static void compact_idle(uint64_t age, size_t most) {
    ticks++;
    while (most-- && recent.newer != &recent && ticks - recent.newer->used_at > age)
        if (compact(recent.newer))
            return;
}

/* ---- the beginning and the end */

/* Adds free arenas, if there is memory. Their addresses are never unmapped. */
static void map_arenas(void) {
    void **larger = PyMem_Realloc(free_arenas, (mapped_count + MAPPED_AT_ONCE) * sizeof(void *));
    if (larger == NULL)
        return;
    free_arenas = larger;
    char *pages = mmap(NULL, MAPPED_AT_ONCE * ARENA_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (pages == MAP_FAILED)
        return;
#ifdef MADV_NOHUGEPAGE
    madvise(pages, MAPPED_AT_ONCE * ARENA_BYTES, MADV_NOHUGEPAGE); /* a huge page would make all of them resident */
#endif
    mapped_count += MAPPED_AT_ONCE;
    for (size_t at = 0; at < MAPPED_AT_ONCE; at++)
        free_arenas[free_count++] = pages + at * ARENA_BYTES;
}

/* Returns an allocator that fills `arena` until the caller clears `filling`. */
static nghttp2_mem open_arena(Arena *arena) {
    if (free_count == 0 && sysconf(_SC_PAGESIZE) == PAGE)
        map_arenas();
    if (free_count) {
        *arena = (Arena){.words = free_arenas[--free_count], .used_at = ticks, .filling = 1};
        list_as_newest(arena);
    }
    return (nghttp2_mem){arena, take_memory, free_memory, take_zeros, resize_memory};
}

static void close_arena(Arena *arena) {
    if (arena->words == NULL)
        return;
    use_arena(arena);
    unlist(arena);
    for (size_t group = 0; group < groups_of(arena); group++) /* the next session must not have to save our words */
        if (!is_zero(arena->words + group * GROUP))
            memset(arena->words + group * GROUP, 0, 8 * GROUP);
    if (free_count >= RESIDENT)
        return_pages(free_arenas[free_count - RESIDENT]);
    free_arenas[free_count++] = arena->words;
}
