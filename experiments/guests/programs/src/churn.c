/* churn is the load of measurements with disks. It bypasses the page cache.
 *
 *	churn fill DEVICE MIB		write the first MIB mebibytes
 *	churn scatter DEVICE MIB	write one block in each of them
 *	churn mix DEVICE MIB		read and write random blocks in them by turns, until SIGTERM
 *
 * Its pages are all different and cannot be compressed. Even so they cost an emulated processor
 * almost nothing: churn fills a buffer once, and then changes only one word in each page.
 */
#include "dirty.h"

#include <err.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define MIB (1024 * 1024)
#define BLOCK (64 * 1024)

/* POOL is more than the repository compresses at a time. */
#define POOL (4 * MIB)

/* Latencies are counted in BUCKETS steps of BUCKET_US; the last one takes all longer ones. */
#define BUCKETS 100000
#define BUCKET_US 10

static uint64_t pool[POOL / 8] __attribute__((aligned(PAGE_BYTES)));
static uint64_t stamp;
static int fd;
static volatile sig_atomic_t ending;

static void end(int signal)
{
	ending = signal;
}

/* put writes n bytes, which must be the same divisor of POOL in all calls. */
static void put(off_t at, ssize_t n)
{
	uint64_t *from = pool + stamp * PAGE_BYTES % POOL / 8;

	for (ssize_t i = 0; i < n; i += PAGE_BYTES)
		from[i / 8] = stamp++;
	if (pwrite(fd, from, n, at) != n)
		err(2, "write");
}

static void mix(long blocks)
{
	static char block[BLOCK] __attribute__((aligned(PAGE_BYTES)));
	static unsigned counts[BUCKETS];
	long requests = 0, bucket = 0;

	signal(SIGTERM, end);
	line_say("CHURN-START");
	for (double last = uptime_seconds(), now; !ending; last = now, requests++) {
		off_t at = random() % blocks * BLOCK;

		if (requests % 2 == 0)
			put(at, BLOCK);
		else if (pread(fd, block, BLOCK, at) != BLOCK)
			err(2, "read");
		now = uptime_seconds();
		bucket = (now - last) * 1e6 / BUCKET_US;
		counts[bucket < BUCKETS ? bucket : BUCKETS - 1]++;
	}
	bucket = 0;
	for (long below = 0; below * 100 < requests * 99; bucket++)
		below += counts[bucket];
	line_say("CHURN bytes=%ld p99=%.6f", requests * BLOCK, bucket * BUCKET_US / 1e6);
}

int main(int argc, char **argv)
{
	uint64_t x = 0x9e3779b97f4a7c15ull * getpid();
	long mib;

	if (argc != 4)
		errx(2, "usage: churn fill|scatter|mix DEVICE MIB");
	mib = atol(argv[3]);
	fd = open(argv[2], O_RDWR | O_DIRECT);
	if (fd < 0)
		err(2, "%s", argv[2]);
	srandom(getpid());
	for (size_t i = 0; i < POOL / 8; i++) {	/* Marsaglia's xorshift64 */
		x ^= x << 13;
		x ^= x >> 7;
		pool[i] = x ^= x << 17;
	}
	if (strcmp(argv[1], "mix") == 0 && mib > 0)
		mix(mib * (MIB / BLOCK));
	else if (strcmp(argv[1], "fill") == 0)
		for (long i = 0; i < mib; i++)
			put(i * MIB, MIB);
	else if (strcmp(argv[1], "scatter") == 0)
		for (long i = 0; i < mib; i++)
			put(i * MIB, BLOCK);
	else
		errx(2, "cannot %s %ld MiB", argv[1], mib);
	return 0;
}
