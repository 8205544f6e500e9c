/* The backends. Each one has its own slots, and its work is only a timer. So backends never compete for a core.
 *
 * Requests without a free slot wait, first in, first out. A backend finishes work whose connection has been closed.
 * The first attempt of a request has the planned score, so all proxies get the same work. Further attempts have a new
 * random score.
 */
#include "program.h"

#include <inttypes.h>
#include <math.h>

#define FAILS_AFTER (SECOND / 1000)
#define BACKLOG 4096
#define ATTEMPTS_MAX 8 /* for one request; no proxy is configured to make more */

static const char GOOD[] = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok\n";
static const char FAILED[] = "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 7\r\n\r\nfailed\n";

typedef enum { UP, PAUSED, DOWN } State;

typedef struct {
    int64_t end;
    double median, sigma, fails;
    int slots, state;
} Phase;

typedef struct Job {
    struct Job *next; /* in the queue of its backend */
    int backend, socket;
    unsigned generation; /* of the socket */
    unsigned life;       /* of the backend */
    int64_t arrived, due;
    double cost, score;
    bool fails;
} Job;

typedef struct {
    int port, busy;
    unsigned life; /* changes when the backend goes down, which ends its jobs */
    Phase *phase;  /* the present one; the later ones follow it */
    Job *first, *last;
} Backend;

static Backend *backends;
static int backend_count;
static Job **timers; /* a heap of the jobs in work, by `due` */
static size_t timer_count, timers_max;

static void add_timer(Job *job) {
    if (timer_count == timers_max)
        fail("the number of attempts");
    size_t place = timer_count++;
    for (; place > 0 && timers[(place - 1) / 2]->due > job->due; place = (place - 1) / 2)
        timers[place] = timers[(place - 1) / 2];
    timers[place] = job;
}

static Job *take_timer(void) {
    Job *first = timers[0], *last = timers[--timer_count];
    size_t place = 0;
    for (size_t child; (child = 2 * place + 1) < timer_count; place = child) {
        child += child + 1 < timer_count && timers[child + 1]->due < timers[child]->due;
        if (timers[child]->due >= last->due)
            break;
        timers[place] = timers[child];
    }
    timers[place] = last;
    return first;
}

/* The time at which `work` is done if it begins at `time`. Pauses do not count as work. */
static int64_t done_at(const Phase *phase, int64_t time, int64_t work) {
    for (;; phase++) {
        if (phase->end <= time)
            continue;
        if (phase->state != PAUSED) {
            if (time + work <= phase->end)
                return time + work;
            work -= phase->end - time;
        }
        if ((time = phase->end) == NEVER)
            return NEVER;
    }
}

/* Gives the free slots to waiting jobs. `time` is when the slots became free, so a late timer costs no capacity. */
static void begin_work(Backend *backend, int64_t time) {
    const Phase *phase = backend->phase;
    for (Job *job; (job = backend->first) && backend->busy < phase->slots; backend->busy++) {
        backend->first = job->next;
        int64_t work = job->cost * phase->median * exp(phase->sigma * job->score);
        job->due = done_at(phase, time > job->arrived ? time : job->arrived, work);
        add_timer(job);
    }
}

static void finish(Job *job) {
    Backend *backend = &backends[job->backend];
    const char *response = job->fails ? FAILED : GOOD;
    if (sockets[job->socket].generation == job->generation &&
        send(job->socket, response, strlen(response), MSG_NOSIGNAL) < 0)
        close_socket(job->socket);
    if (!job->fails && job->life == backend->life) {
        backend->busy--;
        begin_work(backend, job->due);
    }
    free(job);
}

static void start_listening(Backend *backend) {
    struct sockaddr_in address = loopback(backend->port);
    struct linger reset = {.l_onoff = 1}; /* connections inherit it, so closing resets them */
    int one = 1, opened = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    if (opened < 0 || setsockopt(opened, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one) < 0 ||
        setsockopt(opened, SOL_SOCKET, SO_LINGER, &reset, sizeof reset) < 0 ||
        bind(opened, (struct sockaddr *)&address, sizeof address) < 0 || listen(opened, BACKLOG) < 0)
        fail("listen");
    watch(opened, LISTENER, backend - backends);
}

static void go_down(Backend *backend) {
    for (int socket = 0; socket < SOCKETS_MAX; socket++) {
        Role role = sockets[socket].role;
        if ((role == LISTENER || role == SERVED) && sockets[socket].owner == backend - backends)
            close_socket(socket);
    }
    for (Job *job; (job = backend->first); free(job))
        backend->first = job->next;
    backend->life++;
    backend->busy = 0;
}

static void enter_next_phase(Backend *backend) {
    const Phase *before = backend->phase++;
    if (before->state != DOWN && backend->phase->state == DOWN)
        go_down(backend);
    if (before->state == DOWN && backend->phase->state != DOWN)
        start_listening(backend);
    begin_work(backend, before->end);
}

/* Does what is due, in the order of its time. Returns the time of the next step. */
int64_t advance_backends(void) {
    for (;;) {
        Backend *changing = backends;
        for (Backend *backend = backends; backend < backends + backend_count; backend++)
            changing = backend->phase->end < changing->phase->end ? backend : changing;
        bool job_is_next = timer_count > 0 && timers[0]->due <= changing->phase->end;
        int64_t next = job_is_next ? timers[0]->due : changing->phase->end;
        if (next > now())
            return next;
        if (job_is_next)
            finish(take_timer());
        else
            enter_next_phase(changing);
    }
}

static double random_score(void) { return sqrt(-2 * log(1 - drand48())) * cos(2 * M_PI * drand48()); }

static void take_request(int socket, Request *request) {
    int owner = sockets[socket].owner;
    Backend *backend = &backends[owner];
    bool is_first = request->attempts++ == 0;
    Job *job = allocate(1, sizeof *job);
    *job = (Job){
        .backend = owner,
        .socket = socket,
        .generation = sockets[socket].generation,
        .life = backend->life,
        .arrived = now(),
        .cost = request->cost,
        .score = is_first ? request->score : random_score(),
        .fails = drand48() < backend->phase->fails,
    };
    if (is_first)
        request->backend = owner;
    if (job->fails) {
        job->due = done_at(backend->phase, job->arrived, FAILS_AFTER);
        add_timer(job);
        return;
    }
    *(backend->first ? &backend->last->next : &backend->first) = job;
    backend->last = job;
    begin_work(backend, job->arrived);
}

void serve_backend(int socket) {
    Socket *state = &sockets[socket];
    if (!receive(socket)) {
        close_socket(socket);
    } else if (strstr(state->message, "\r\n\r\n")) {
        int number;
        if (sscanf(state->message, "GET %*[^?]?%d", &number) != 1 || number < 0 || number >= request_count)
            fail("the target of a request");
        state->received = 0;
        take_request(socket, &requests[number]);
    }
}

void accept_connection(int listener) {
    int socket = accept4(listener, NULL, NULL, SOCK_NONBLOCK);
    if (socket >= 0 || (errno != EAGAIN && errno != ECONNABORTED))
        watch(socket, SERVED, sockets[listener].owner);
}

void read_backends(FILE *plan) {
    long seed;
    if (fscanf(plan, "%ld %d", &seed, &backend_count) != 2 || backend_count < 1)
        fail("the backends of the plan");
    srand48(seed);
    backends = allocate(backend_count, sizeof *backends);
    timers_max = (size_t)request_count * ATTEMPTS_MAX;
    timers = allocate(timers_max, sizeof *timers);
    for (Backend *backend = backends; backend < backends + backend_count; backend++) {
        int phase_count;
        if (fscanf(plan, "%d %d", &backend->port, &phase_count) != 2 || phase_count < 1)
            fail("a backend of the plan");
        backend->phase = allocate(phase_count, sizeof *backend->phase);
        for (Phase *each = backend->phase; each < backend->phase + phase_count; each++)
            if (fscanf(plan, "%" SCNd64 " %lf %lf %lf %d %d", &each->end, &each->median, &each->sigma, &each->fails,
                       &each->slots, &each->state) != 6)
                fail("a phase of the plan");
        if (backend->phase->state != DOWN)
            start_listening(backend);
    }
}
