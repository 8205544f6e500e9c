/* The order in which a server attends to its connections: rings for those that wait in turn, and a heap of timers. */
#define SECOND UINT64_C(1000000000)
#define NEVER UINT64_MAX
#define OWNER(pointer, type, member) ((type *)((char *)(pointer) - offsetof(type, member)))

static uint64_t clock_now(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * SECOND + (uint64_t)now.tv_nsec;
}

/* A member of a ring, or the ring's anchor. A link that is alone points to itself. */
typedef struct Link {
    struct Link *before, *after;
} Link;

static void init_link(Link *link) { link->before = link->after = link; }

static int is_alone(const Link *link) { return link->after == link; }

static void leave_ring(Link *link) {
    link->before->after = link->after;
    link->after->before = link->before;
    init_link(link);
}

/* Adds `link` at the end, unless it is a member already. */
static void join_ring(Link *ring, Link *link) {
    if (is_alone(link)) {
        *link = (Link){ring->before, ring};
        link->before->after = ring->before = link;
    }
}

typedef struct {
    uint64_t due;
    size_t place;
} Timer;

typedef struct { /* a binary heap; the earliest timer is first */
    Timer **all;
    size_t count, room;
} Timers;

static void put_timer(Timers *timers, Timer *timer, size_t place) {
    timers->all[place] = timer;
    timer->place = place;
}

static void set_timer(Timers *timers, Timer *timer, uint64_t due) {
    Timer **all = timers->all;
    size_t place = timer->place;
    for (; place && all[(place - 1) / 2]->due > due; place = (place - 1) / 2)
        put_timer(timers, all[(place - 1) / 2], place);
    for (size_t child; (child = 2 * place + 1) < timers->count; place = child) {
        child += child + 1 < timers->count && all[child + 1]->due < all[child]->due;
        if (all[child]->due >= due)
            break;
        put_timer(timers, all[child], place);
    }
    timer->due = due;
    put_timer(timers, timer, place);
}

static int add_timer(Timers *timers, Timer *timer) {
    if (timers->count == timers->room) {
        size_t room = 2 * timers->room + 16;
        Timer **all = realloc(timers->all, room * sizeof *all);
        if (all == NULL) {
            PyErr_NoMemory();
            return -1;
        }
        *timers = (Timers){all, timers->count, room};
    }
    timer->due = NEVER;
    put_timer(timers, timer, timers->count++);
    return 0;
}

static void remove_timer(Timers *timers, Timer *timer) {
    Timer *last = timers->all[--timers->count];
    if (last != timer) {
        last->place = timer->place;
        set_timer(timers, last, last->due);
    }
}

static uint64_t next_due(const Timers *timers) { return timers->count ? timers->all[0]->due : NEVER; }
