/* The clients. Each request leaves at its planned time, on an idle connection or on a new one. So a slow response
 * delays no other request. A client closes its connection at the deadline, and never repeats a request.
 * Several proxies get the requests in turn, so one that answers faster does not get more of them.
 */
#include "program.h"

#include <inttypes.h>

/* A request in flight needs a socket here and one at a backend. Further requests leave late, which refuses the run. */
#define IN_FLIGHT_MAX (SOCKETS_MAX * 2 / 5)

typedef struct {
    int port;
    int idle[SOCKETS_MAX], idle_count;
} Proxy;

Request *requests;
int request_count;
static Proxy *proxies;
static int proxy_count;
static int64_t deadline;
static int sent;   /* the number of requests that have left */
static int oldest; /* all requests before this one have ended */
static int in_flight;
static Proxy *proxy_of[SOCKETS_MAX]; /* by the socket of a client */

void read_client(FILE *plan) {
    if (fscanf(plan, "%d %" SCNd64 " %d", &proxy_count, &deadline, &request_count) != 3 || proxy_count < 1 ||
        request_count < 1)
        fail("the head of the plan");
    proxies = allocate(proxy_count, sizeof *proxies);
    for (Proxy *each = proxies; each < proxies + proxy_count; each++)
        if (fscanf(plan, "%d", &each->port) != 1)
            fail("a proxy of the plan");
    requests = allocate(request_count, sizeof *requests);
    for (Request *each = requests; each < requests + request_count; each++) {
        if (fscanf(plan, "%" SCNd64 " %63s %lf %lf", &each->planned, each->route, &each->cost, &each->score) != 4)
            fail("a request of the plan");
        each->backend = NONE;
    }
}

static void end_request(Request *request, int status, bool keep_connection) {
    in_flight--;
    request->took = now() - request->planned;
    request->status = request->took > deadline ? CLIENT_LEFT : status;
    if (keep_connection) {
        Proxy *proxy = proxy_of[request->socket];
        sockets[request->socket].owner = NONE;
        proxy->idle[proxy->idle_count++] = request->socket;
    } else {
        close_socket(request->socket);
    }
}

static int open_connection(Proxy *proxy) {
    struct sockaddr_in address = loopback(proxy->port);
    int opened = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    if (opened < 0 || (connect(opened, (struct sockaddr *)&address, sizeof address) < 0 && errno != EINPROGRESS))
        fail("connect");
    watch(opened, CLIENT, NONE);
    proxy_of[opened] = proxy;
    return opened;
}

static void send_request(int number) {
    Request *request = &requests[number];
    char text[MESSAGE_MAX];
    int length = sprintf(text, "GET /%s?%d HTTP/1.1\r\nHost: uneven.test\r\n\r\n", request->route, number);
    if (send(request->socket, text, length, MSG_NOSIGNAL) == length)
        return;
    if (errno == EAGAIN) /* the proxy's backlog is full, so the connection is not open yet */
        watch_for(request->socket, EPOLLOUT);
    else
        end_request(request, CONNECTION_BROKE, false);
}

static bool may_send(void) { return sent < request_count && in_flight < IN_FLIGHT_MAX; }

/* Does what is due. Returns the time of the next step, or NEVER when all requests have ended. */
int64_t advance_client(void) {
    for (int64_t time; may_send() && (time = now()) >= requests[sent].planned; sent++) {
        Request *request = &requests[sent];
        Proxy *proxy = &proxies[sent % proxy_count];
        in_flight++;
        request->late = time - request->planned;
        request->socket = proxy->idle_count > 0 ? proxy->idle[--proxy->idle_count] : open_connection(proxy);
        sockets[request->socket].owner = sent;
        sockets[request->socket].received = 0;
        send_request(sent);
    }
    for (; oldest < sent && (requests[oldest].status || now() > requests[oldest].planned + deadline); oldest++)
        if (!requests[oldest].status)
            end_request(&requests[oldest], CLIENT_LEFT, false);
    int64_t arrival = may_send() ? requests[sent].planned : NEVER;
    int64_t leaving = oldest < sent ? requests[oldest].planned + deadline : NEVER;
    return arrival < leaving ? arrival : leaving;
}

static void close_idle(int socket) {
    Proxy *proxy = proxy_of[socket];
    int *idle = proxy->idle, place = 0;
    while (idle[place] != socket)
        place++;
    memmove(&idle[place], &idle[place + 1], (--proxy->idle_count - place) * sizeof *idle);
    close_socket(socket);
}

static void read_response(Request *request, Socket *state) {
    char *end = strstr(state->message, "\r\n\r\n");
    if (!end)
        return;
    char *length = strcasestr(state->message, "\r\ncontent-length:");
    if (length && state->message + state->received < end + 4 + atoi(strchr(length, ':') + 1))
        return;
    int status;
    errno = 0;
    if (sscanf(state->message, "HTTP/1.%*d %d", &status) != 1 || status < 200)
        fail("the status of a response");
    end_request(request, status, length && !strcasestr(state->message, "\r\nconnection: close"));
}

void serve_client(int socket, uint32_t events) {
    Socket *state = &sockets[socket];
    if (state->owner == NONE) {
        close_idle(socket);
    } else if (events & EPOLLOUT) {
        watch_for(socket, EPOLLIN);
        send_request(state->owner);
    } else if (receive(socket)) {
        read_response(&requests[state->owner], state);
    } else {
        end_request(&requests[state->owner], CONNECTION_BROKE, false);
    }
}
