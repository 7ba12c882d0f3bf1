/* A client for loopback: load PORT CLIENTS PIPELINE SECONDS KEYS ARRIVALS_PER_S [SKEW] < REQUESTS
 *
 * REQUESTS are in RESP, each ended by a zero byte. The client draws from them at random, and replaces __rand_int__ with
 * a number below KEYS, as redis-benchmark does. If ARRIVALS_PER_S is 0, a connection sends its next pipeline as soon as
 * it has its replies. Otherwise pipelines arrive as a Poisson process, and their latency counts from their arrival,
 * even if all connections are busy then. With a SKEW above 1, a share p of the keys gets p^(1/SKEW) of the requests.
 *
 * Prints the number of requests, the seconds, and the p50 and p99 of a pipeline in ms. An error or a null as a reply
 * is a failure. loads.py compiles this file. */

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <math.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define PLACEHOLDER "__rand_int__"
#define DIGITS (sizeof PLACEHOLDER - 1)
#define REQUESTS_MAX 64
#define EVENTS_MAX 64
#define REPLY_WITHIN_S 60

struct request {
    char *text;
    size_t length;
    /* Only the first placeholder is replaced. */
    char *placeholder;
};

struct connection {
    int socket;
    double arrived_s;
    /* The replies that are still to come, and the elements of the arrays that have begun. */
    long values_due, nested_due;
    /* The rest of a bulk string, with its line end. */
    long bytes_due;
    char line[128];
    size_t line_length;
};

static struct request requests[REQUESTS_MAX];
static size_t request_count, longest_request;
static double skew = 1;

static void *allocated(void *memory) {
    if (!memory) err(1, "allocating");
    return memory;
}

static double now_s(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void read_requests(void) {
    char *text = NULL;
    size_t capacity = 0;
    for (; getdelim(&text, &capacity, 0, stdin) > 0; text = NULL) {
        if (request_count == REQUESTS_MAX) errx(1, "more than %d requests", REQUESTS_MAX);
        requests[request_count++] = (struct request){text, strlen(text), strstr(text, PLACEHOLDER)};
        if (strlen(text) > longest_request) longest_request = strlen(text);
    }
    if (!request_count) errx(1, "no requests on standard input");
}

static struct connection *connect_to(int port, int epoll) {
    struct connection *connection = allocated(calloc(1, sizeof *connection));
    struct sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {0}};
    int stream = connection->socket = socket(AF_INET, SOCK_STREAM, 0);
    if (stream < 0 || connect(stream, (struct sockaddr *)&address, sizeof address)) err(1, "connecting");
    setsockopt(stream, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    setsockopt(stream, SOL_SOCKET, SO_SNDTIMEO, &(struct timeval){REPLY_WITHIN_S, 0}, sizeof(struct timeval));
    if (epoll_ctl(epoll, EPOLL_CTL_ADD, stream, &(struct epoll_event){EPOLLIN, {.ptr = connection}})) err(1, "epoll");
    return connection;
}

/* The prime scatters the hot keys among the others. */
static long next_key(long keys) {
    return skew == 1 ? lrand48() % keys : (long)(pow(drand48(), skew) * keys) * 2654435761 % keys;
}

static void send_pipeline(struct connection *connection, long pipeline, long keys, char *buffer) {
    char *end = buffer;
    for (long count = 0; count < pipeline; count++) {
        struct request *request = &requests[lrand48() % request_count];
        if (request->placeholder)
            for (long at = DIGITS - 1, key = next_key(keys); at >= 0; at--, key /= 10)
                request->placeholder[at] = '0' + key % 10;
        end = mempcpy(end, request->text, request->length);
    }
    if (send(connection->socket, buffer, end - buffer, MSG_NOSIGNAL) != end - buffer) err(1, "sending");
    connection->values_due = pipeline;
}

static void end_line(struct connection *connection) {
    char *line = connection->line, type = line[0];
    line[connection->line_length] = 0;
    connection->line_length = 0;
    long size = type == '$' || type == '*' ? atol(line + 1) : 0;
    if (type == '-' || (size < 0 && !connection->nested_due)) errx(1, "unexpected reply: %s", line);
    if (connection->nested_due) connection->nested_due--;
    else connection->values_due--;
    if (type == '*' && size > 0) connection->nested_due += size;
    if (type == '$' && size >= 0) connection->bytes_due = size + 2;
}

/* Returns whether all replies are complete. */
static int receive(struct connection *connection) {
    static char buffer[1 << 16];
    long length = read(connection->socket, buffer, sizeof buffer);
    if (length <= 0) errx(1, "the server closed a connection");
    for (long at = 0; at < length;) {
        if (connection->bytes_due) {
            long skipped = connection->bytes_due < length - at ? connection->bytes_due : length - at;
            connection->bytes_due -= skipped;
            at += skipped;
        } else if (buffer[at++] == '\n') {
            end_line(connection);
        } else if (connection->line_length < sizeof connection->line - 1) {
            connection->line[connection->line_length++] = buffer[at - 1];
        }
    }
    return !connection->values_due && !connection->nested_due && !connection->bytes_due;
}

/* Returns one connection at a time, so that it can send again before the others are read. NULL means a timeout. */
static struct connection *next_readable(int epoll, double wait_s) {
    static struct epoll_event events[EVENTS_MAX];
    static int taken, ready;
    if (taken == ready) {
        struct timespec timeout = {fmax(0, wait_s), fmod(fmax(0, wait_s), 1) * 1e9};
        taken = 0;
        ready = syscall(SYS_epoll_pwait2, epoll, events, EVENTS_MAX, &timeout, NULL, 0);
        if (ready < 0) err(1, "epoll_pwait2");
    }
    return ready ? events[taken++].data.ptr : NULL;
}

static int ascending(const void *left, const void *right) {
    return (*(double *)left > *(double *)right) - (*(double *)left < *(double *)right);
}

int main(int count, char **arguments) {
    if (count != 7 && count != 8) errx(2, "usage: load PORT CLIENTS PIPELINE SECONDS KEYS ARRIVALS_PER_S [SKEW] < REQUESTS");
    if (count == 8) skew = atof(arguments[7]);
    long clients = atol(arguments[2]), pipeline = atol(arguments[3]), keys = atol(arguments[5]);
    double seconds = atof(arguments[4]), arrivals_per_s = atof(arguments[6]);
    if (clients < 1 || pipeline < 1 || keys < 1 || seconds <= 0 || arrivals_per_s < 0 || skew < 1)
        errx(2, "a number is too small");
    read_requests();
    /* Another run must draw other keys, which no cache holds yet. */
    srand48(now_s() * 1e6);
    /* The default slack would delay each arrival by 50 µs. */
    prctl(PR_SET_TIMERSLACK, 1);
    char *buffer = allocated(malloc(pipeline * longest_request));
    int epoll = epoll_create1(0);
    struct connection **idle = allocated(calloc(clients, sizeof *idle));
    long idle_count = 0, finished = 0, capacity = 0;
    while (idle_count < clients) idle[idle_count++] = connect_to(atoi(arguments[1]), epoll);

    double begun_s = now_s(), end_s = begun_s + seconds, arrival_s = begun_s, *latencies_s = NULL;
    while (arrival_s < end_s || idle_count < clients) {
        while (idle_count && arrival_s < end_s && arrival_s <= now_s()) {
            struct connection *connection = idle[--idle_count];
            connection->arrived_s = arrivals_per_s ? arrival_s : now_s();
            send_pipeline(connection, pipeline, keys, buffer);
            arrival_s = connection->arrived_s - (arrivals_per_s ? log(1 - drand48()) / arrivals_per_s : 0);
        }
        int awaits_arrival = idle_count && arrival_s < end_s;
        struct connection *connection = next_readable(epoll, awaits_arrival ? arrival_s - now_s() : REPLY_WITHIN_S);
        if (!connection && !awaits_arrival) errx(1, "the server does not answer");
        if (!connection || !receive(connection)) continue;
        if (finished == capacity) latencies_s = allocated(reallocarray(latencies_s, capacity += 65536, sizeof(double)));
        latencies_s[finished++] = now_s() - connection->arrived_s;
        idle[idle_count++] = connection;
    }
    double took_s = now_s() - begun_s;
    qsort(latencies_s, finished, sizeof *latencies_s, ascending);
    printf("%ld %f %f %f\n", finished * pipeline, took_s, latencies_s[finished / 2] * 1e3,
           latencies_s[finished * 99 / 100] * 1e3);
}
