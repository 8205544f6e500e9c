/* What the parts of the load program share. All times are nanoseconds since the end of the warm-up. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#define SECOND 1000000000LL
#define NEVER INT64_MAX
#define NONE (-1)
#define SOCKETS_MAX 20000 /* an overloaded backend and patient clients need some thousands */
#define MESSAGE_MAX 2048  /* the error pages of the proxies are the longest messages */
#define NAME_MAX_BYTES 63

/* The status of a request that got no response. */
enum { CLIENT_LEFT = 1, CONNECTION_BROKE = 2 };

typedef struct {
    int64_t planned;
    char route[NAME_MAX_BYTES + 1];
    double cost;  /* the factor of its route */
    double score; /* its work, in standard deviations above the median */
    int64_t late; /* from the planned time until the client began to send it */
    int64_t took; /* from the planned time to its end */
    int status;   /* 0 until it has ended */
    int attempts; /* how often it has reached a backend */
    int backend;  /* the backend that got it first, or NONE */
    int socket;   /* of the client, while it is in flight */
} Request;

typedef enum { CLOSED, CLIENT, LISTENER, SERVED } Role;

typedef struct {
    Role role;
    unsigned generation; /* changes when the socket is closed, because its number is used again */
    int owner;           /* the request of a CLIENT, or NONE while it is idle; otherwise the backend */
    size_t received;
    char message[MESSAGE_MAX + 1];
} Socket;

extern Request *requests;
extern int request_count;
extern Socket sockets[SOCKETS_MAX];

/* main.c */
void fail(const char *what);
void *allocate(size_t count, size_t bytes);
int64_t now(void);
struct sockaddr_in loopback(int port);
void watch(int socket, Role role, int owner);
void watch_for(int socket, uint32_t events);
void close_socket(int socket);
bool receive(int socket);

/* client.c */
void read_client(FILE *plan);
int64_t advance_client(void);
void serve_client(int socket, uint32_t events);

/* backends.c */
void read_backends(FILE *plan);
int64_t advance_backends(void);
void accept_connection(int listener);
void serve_backend(int socket);
