/* cost WORK SECONDS NETNS IP: repeats one piece of work with both ends in one thread on one CPU. The server is in the network
 * namespace at the path NETNS, with the address IP.
 *
 *   close, reset  a connection without payload, which ends in this way
 *   dial          like close, but to an address that balancer.c must replace
 *   opaque, http  a request and its answer on one connection
 *
 * Each batch of ten repetitions prints three times per repetition, in nanoseconds: the CPU time for the work, that for a connection
 * of unix sockets, and the work's time by the wall clock. A tracer of TCP leaves the second alone, so it shows the machine's speed
 * at that moment. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { BATCH = 10 };
static const char REQUEST[] = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";
static const char ANSWER[] = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

struct listener {
    int fd;
    struct sockaddr_storage address;
    socklen_t length;
};

static _Noreturn void fail(const char *what) {
    perror(what);
    exit(1);
}

static double nanoseconds(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * 1e9 + time.tv_nsec;
}

static struct listener listen_on(const struct sockaddr *address, socklen_t length) {
    struct listener result = {.fd = socket(address->sa_family, SOCK_STREAM, 0), .length = sizeof result.address};
    if (bind(result.fd, address, length) || getsockname(result.fd, (void *)&result.address, &result.length) || listen(result.fd, 16)) fail("listen");
    return result;
}

static void open_pair(const struct listener *listener, int pair[2]) {
    pair[0] = socket(listener->address.ss_family, SOCK_STREAM, 0);
    if (connect(pair[0], (void *)&listener->address, listener->length) || (pair[1] = accept(listener->fd, NULL, NULL)) < 0) fail("connect");
}

static void open_and_close(const struct listener *listener, int resets) {
    int pair[2];
    open_pair(listener, pair);
    if (resets) setsockopt(pair[0], SOL_SOCKET, SO_LINGER, &(struct linger){.l_onoff = 1}, sizeof(struct linger));
    close(pair[0]);
    close(pair[1]);
}

static void pass(int from, int to, const char *text) {
    char buffer[256];
    ssize_t length = strlen(text);
    if (write(from, text, length) != length || read(to, buffer, sizeof buffer) != length) fail("pass");
}

int main(int argc, char **argv) {
    struct sockaddr_in address = {.sin_family = AF_INET};
    if (argc != 5 || inet_pton(AF_INET, argv[4], &address.sin_addr) != 1) return fputs("usage: cost WORK SECONDS NETNS IP\n", stderr), 2;
    int own = open("/proc/self/ns/net", O_RDONLY), pair[2];
    int is_http = !strcmp(argv[1], "http"), talks = is_http || !strcmp(argv[1], "opaque"), resets = !strcmp(argv[1], "reset");
    if (setns(open(argv[3], O_RDONLY), CLONE_NEWNET)) fail("setns");
    struct listener tcp = listen_on((void *)&address, sizeof address);
    if (!strcmp(argv[1], "dial")) inet_pton(AF_INET, "10.96.0.1", &((struct sockaddr_in *)&tcp.address)->sin_addr);
    if (setns(own, CLONE_NEWNET)) fail("setns");
    struct listener local = listen_on(&(struct sockaddr){.sa_family = AF_UNIX}, sizeof(sa_family_t));
    cpu_set_t cpus;
    CPU_ZERO(&cpus);
    CPU_SET(sched_getcpu(), &cpus);
    sched_setaffinity(0, sizeof cpus, &cpus);
    if (talks) open_pair(&tcp, pair);
    for (double end = nanoseconds(CLOCK_MONOTONIC) + atof(argv[2]) * 1e9; nanoseconds(CLOCK_MONOTONIC) < end;) {
        double began = nanoseconds(CLOCK_MONOTONIC), before = nanoseconds(CLOCK_THREAD_CPUTIME_ID);
        for (int i = 0; i < BATCH; i++) {
            if (!talks) open_and_close(&tcp, resets);
            else pass(pair[0], pair[1], is_http ? REQUEST : "a short query"), pass(pair[1], pair[0], is_http ? ANSWER : "a short answer");
        }
        double wall = nanoseconds(CLOCK_MONOTONIC) - began, between = nanoseconds(CLOCK_THREAD_CPUTIME_ID);
        for (int i = 0; i < BATCH; i++) open_and_close(&local, 0);
        printf("%.0f %.0f %.0f\n", (between - before) / BATCH, (nanoseconds(CLOCK_THREAD_CPUTIME_ID) - between) / BATCH, wall / BATCH);
    }
}
