/* The load program: the clients and the backends of one contestant, in one event loop.
 *
 *     program PLAN
 *
 * `program.py` writes the PLAN. The program prints "listening" when its backends accept connections, and begins when
 * it gets SIGUSR1. At the end it prints a line for each request: late, took, status, attempts and backend.
 */
#include "program.h"

#include <signal.h>
#include <time.h>

#define EVENTS 64

Socket sockets[SOCKETS_MAX];
static int epoll;
static int64_t origin;

void fail(const char *what) {
    fprintf(stderr, "%s: %s\n", what, errno ? strerror(errno) : "invalid");
    exit(1);
}

void *allocate(size_t count, size_t bytes) {
    void *memory = calloc(count, bytes);
    if (!memory)
        fail("memory");
    return memory;
}

int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND + time.tv_nsec - origin;
}

struct sockaddr_in loopback(int port) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

/* Takes a new socket into the event loop. */
void watch(int socket, Role role, int owner) {
    struct epoll_event event = {.events = EPOLLIN, .data.fd = socket};
    if (socket < 0 || socket >= SOCKETS_MAX || epoll_ctl(epoll, EPOLL_CTL_ADD, socket, &event) < 0)
        fail("a new socket");
    sockets[socket].role = role;
    sockets[socket].owner = owner;
    sockets[socket].received = 0;
}

void watch_for(int socket, uint32_t events) {
    struct epoll_event event = {.events = events, .data.fd = socket};
    if (epoll_ctl(epoll, EPOLL_CTL_MOD, socket, &event) < 0)
        fail("epoll_ctl");
}

void close_socket(int socket) {
    sockets[socket].role = CLOSED;
    sockets[socket].generation++;
    close(socket);
}

/* Appends what has arrived to the message of the socket. Returns false if the connection has ended. */
bool receive(int socket) {
    Socket *state = &sockets[socket];
    errno = 0;
    if (state->received == MESSAGE_MAX)
        fail("the length of a message");
    ssize_t got = recv(socket, state->message + state->received, MESSAGE_MAX - state->received, 0);
    state->received += got > 0 ? got : 0;
    state->message[state->received] = 0;
    return got > 0 || errno == EAGAIN;
}

static void run(void) {
    struct epoll_event events[EVENTS];
    for (int64_t next; (next = advance_client()) != NEVER;) {
        int64_t next_of_backends = advance_backends();
        int64_t wait = (next < next_of_backends ? next : next_of_backends) - now();
        struct timespec timeout = {wait > 0 ? wait / SECOND : 0, wait > 0 ? wait % SECOND : 0};
        int ready = epoll_pwait2(epoll, events, EVENTS, &timeout, NULL);
        if (ready < 0 && errno != EINTR)
            fail("epoll_pwait2");
        for (int index = 0; index < ready; index++) {
            int socket = events[index].data.fd;
            if (sockets[socket].role == CLIENT)
                serve_client(socket, events[index].events);
            else if (sockets[socket].role == LISTENER)
                accept_connection(socket);
            else if (sockets[socket].role == SERVED)
                serve_backend(socket);
        }
    }
}

static void wait_for_start(void) {
    sigset_t start;
    int received;
    sigemptyset(&start);
    sigaddset(&start, SIGUSR1);
    sigprocmask(SIG_BLOCK, &start, NULL);
    puts("listening");
    fflush(stdout);
    sigwait(&start, &received);
}

int main(int count, char **arguments) {
    FILE *plan = count == 2 ? fopen(arguments[1], "r") : NULL;
    if (!plan)
        fail("usage: program PLAN");
    if ((epoll = epoll_create1(0)) < 0)
        fail("epoll");
    read_client(plan);
    read_backends(plan);
    wait_for_start();
    origin = now() - requests[0].planned;
    run();
    for (Request *request = requests; request < requests + request_count; request++)
        printf("%lld %lld %d %d %d\n", (long long)request->late, (long long)request->took, request->status,
               request->attempts, request->backend);
    return 0;
}
