/* flow measures one TCP connection between two guests.
 *
 *	flow			serves, for ever
 *	flow ADDRESS TIMES MS	measures, and writes TIMES lines of the kind FLOW
 *
 * Each measurement sends a stream for MS milliseconds. Then, for half as long, it
 * sends 8 bytes at a time and waits for their echo. One more measurement comes first
 * and is not reported, because an emulated processor has to translate the code.
 */
#include "line.h"

#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define PORT 5001
#define PING_BYTES 8

/* The first byte of a connection says what the server does with the rest. */
enum service { DISCARD = 'd', ECHO = 'e' };

static char block[256 << 10];

static void die(const char *what)
{
	perror(what);
	exit(1);
}

static int without_delay(int fd)
{
	int on = 1;

	if (fd < 0 || setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) != 0)
		die("flow: socket");
	return fd;
}

static void put(int fd, const void *bytes, ssize_t n)
{
	if (write(fd, bytes, (size_t)n) != n)
		die("flow: write");
}

static ssize_t get(int fd, size_t most)
{
	ssize_t n = read(fd, block, most);

	if (n < 0)
		die("flow: read");
	return n;
}

static void serve(const struct sockaddr_in *here)
{
	int listener = socket(AF_INET, SOCK_STREAM, 0);

	if (bind(listener, (const struct sockaddr *)here, sizeof *here) != 0 || listen(listener, 1) != 0)
		die("flow: listen");
	for (;;) {
		int fd = without_delay(accept(listener, NULL, NULL));
		int echoes = get(fd, 1) == 1 && block[0] == ECHO;

		for (ssize_t n; (n = get(fd, sizeof block)) > 0;)
			if (echoes)
				put(fd, block, n);
		close(fd);
	}
}

/* call waits until the server listens. */
static int call(const struct sockaddr_in *there, char service)
{
	for (;;) {
		int fd = without_delay(socket(AF_INET, SOCK_STREAM, 0));

		if (connect(fd, (const struct sockaddr *)there, sizeof *there) == 0) {
			put(fd, &service, 1);
			return fd;
		}
		close(fd);
		usleep(100000);
	}
}

/* stream returns the bytes per second that have reached the server. */
static double stream(const struct sockaddr_in *there, double seconds)
{
	int fd = call(there, DISCARD);
	double begun = uptime_seconds(), sent = 0;

	for (; uptime_seconds() - begun < seconds; sent += sizeof block)
		put(fd, block, sizeof block);
	if (shutdown(fd, SHUT_WR) != 0 || get(fd, 1) != 0) /* the server closes when it has read all */
		die("flow: end of stream");
	close(fd);
	return sent / (uptime_seconds() - begun);
}

/* round_trip returns the mean, in seconds. */
static double round_trip(const struct sockaddr_in *there, double seconds)
{
	int fd = call(there, ECHO);
	double begun = uptime_seconds(), took, trips = 0;

	for (; (took = uptime_seconds() - begun) < seconds || trips == 0; trips++) {
		put(fd, block, PING_BYTES);
		if (get(fd, PING_BYTES) != PING_BYTES)
			die("flow: short echo");
	}
	close(fd);
	return took / trips;
}

int main(int argc, char **argv)
{
	struct sockaddr_in server = { .sin_family = AF_INET, .sin_port = htons(PORT) };

	if (argc == 1)
		serve(&server);
	if (argc != 4 || inet_pton(AF_INET, argv[1], &server.sin_addr) != 1) {
		fprintf(stderr, "usage: flow [ADDRESS TIMES MS]\n");
		return 2;
	}
	for (int i = 0; i <= atoi(argv[2]); i++) {
		double seconds = atof(argv[3]) / (i == 0 ? 4000 : 1000);
		double rate = stream(&server, seconds), trip = round_trip(&server, seconds / 2);

		if (i > 0)
			line_say("FLOW rate=%.0f round-trip=%.7f", rate, trip);
	}
	return 0;
}
