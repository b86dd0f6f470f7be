/* scribe writes numbered records to disks as fast as it can, and keeps their numbers in memory.
 *
 *	scribe MODE:PATH:FIRST:MIB ...
 *
 * Each argument is a job, which uses MIB mebibytes of a file or device from mebibyte FIRST on.
 * MODE is one of
 *
 *	direct	bypass the page cache, and never flush
 *	fsync	write to the page cache, and flush each write
 *	cached	write to the page cache, and start to write it back now and then
 *
 * A job checks each record before it overwrites, zeroes or discards it. After SIGTERM, all jobs
 * read all their records from the disks, and the program ends. Its status is 1 after a wrong
 * record, and 2 after an error.
 */
#include "dirty.h"

#include <err.h>
#include <fcntl.h>
#include <inttypes.h>
#include <linux/fs.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#define MAX_JOBS 16
#define MIB_SLOTS (1024 * 1024 / PAGE_BYTES)

/* CLUSTER_SLOTS is a cluster of qcow2. QEMU ignores discards of less. */
#define CLUSTER_SLOTS 16

/* A job stays in one mebibyte for STAY steps. So most of a disk is the same at two cuts, and a write
 * that an incremental checkpoint has missed is not covered by later ones. */
#define STAY 16

/* What a slot holds if it holds no record. */
#define UNKNOWN 0
#define ZEROS UINT64_MAX

struct job {
	struct page buffer[CLUSTER_SLOTS] __attribute__((aligned(PAGE_BYTES)));
	char mode[8], path[64];
	unsigned first, mib;
	int fd;
	bool device;
	unsigned seed;
	uint64_t name;		/* of slot 0; differs between jobs and between runs */
	uint64_t *held;		/* for each slot: the number of its record, UNKNOWN or ZEROS */
	_Atomic uint64_t steps;
	pthread_t thread;
};

static struct job jobs[MAX_JOBS];
static _Atomic bool ending;

static void must(bool ok, const struct job *j, const char *what)
{
	if (ok)
		return;
	warn("%s %s", what, j->path);
	line_say("SCRIBE-BAD path=%s fault=%s", j->path, what);
	exit(2);
}

static bool is(const struct job *j, const char *mode)
{
	return strcmp(j->mode, mode) == 0;
}

static off_t offset(const struct job *j, unsigned slot)
{
	return ((off_t)j->first * MIB_SLOTS + slot) * PAGE_BYTES;
}

static void check(struct job *j, unsigned slot, unsigned n)
{
	static const struct page zeros;

	must(pread(j->fd, j->buffer, n * PAGE_BYTES, offset(j, slot)) == n * PAGE_BYTES, j, "read");
	for (const struct page *p = j->buffer; p < j->buffer + n; p++, slot++) {
		enum fault fault = FAULT_NONE;

		if (j->held[slot] == ZEROS)
			fault = memcmp(p, &zeros, sizeof zeros) ? FAULT_TORN : FAULT_NONE;
		else if (j->held[slot] != UNKNOWN)
			fault = page_check(p, j->name + slot, j->held[slot]);
		if (fault != FAULT_NONE) {
			line_say("SCRIBE-BAD path=%s fault=%s offset=%jd want=%" PRId64 " got=%" PRId64, j->path,
				 fault_names[fault], (intmax_t)offset(j, slot), j->held[slot], p->generation);
			exit(1);
		}
	}
}

static void record(struct job *j, unsigned slot, unsigned n)
{
	check(j, slot, n);
	for (unsigned i = 0; i < n; i++)
		page_write(&j->buffer[i], j->name + slot + i, j->held[slot + i] = j->steps + 1);
	must(pwrite(j->fd, j->buffer, n * PAGE_BYTES, offset(j, slot)) == n * PAGE_BYTES, j, "write");
}

/* erase sends a device the request, or punches a hole in a file. */
static void erase(struct job *j, unsigned slot, unsigned n, unsigned long request)
{
	uint64_t range[2] = { offset(j, slot), n * PAGE_BYTES };

	check(j, slot, n);
	if (j->device)
		must(ioctl(j->fd, request, range) == 0, j, "erase");
	else
		must(fallocate(j->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, range[0], range[1]) == 0, j, "erase");
	while (n--)
		j->held[slot + n] = ZEROS;
}

static void step(struct job *j, unsigned mib)
{
	unsigned n = 1 + rand_r(&j->seed) % CLUSTER_SLOTS;
	unsigned slot = mib * MIB_SLOTS + rand_r(&j->seed) % (MIB_SLOTS - n + 1);

	switch (rand_r(&j->seed) % 8) {
	case 0:
		erase(j, slot - slot % CLUSTER_SLOTS, CLUSTER_SLOTS, BLKDISCARD);
		break;
	case 1:
		erase(j, slot, n, BLKZEROOUT);
		break;
	default:
		record(j, slot, n);
	}
	if (is(j, "fsync"))
		must(fsync(j->fd) == 0, j, "fsync");
	j->steps++;
}

static void *work(void *arg)
{
	struct job *j = arg;

	while (!ending) {
		unsigned mib = rand_r(&j->seed) % j->mib;

		for (int i = 0; i < STAY; i++)
			step(j, mib);
		if (is(j, "cached"))
			must(sync_file_range(j->fd, 0, 0, SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE) == 0, j, "write-back");
	}
	must(fsync(j->fd) == 0, j, "fsync");
	must(fcntl(j->fd, F_SETFL, O_DIRECT) == 0, j, "bypass");
	for (unsigned slot = 0; slot < j->mib * MIB_SLOTS; slot += CLUSTER_SLOTS)
		check(j, slot, CLUSTER_SLOTS);
	return NULL;
}

static void start(struct job *j, const char *text)
{
	struct stat st;

	if (sscanf(text, "%7[^:]:%63[^:]:%u:%u", j->mode, j->path, &j->first, &j->mib) != 4 || j->mib == 0 ||
	    !(is(j, "direct") || is(j, "fsync") || is(j, "cached")))
		errx(2, "%s: want direct|fsync|cached:PATH:FIRST:MIB", text);
	j->seed = getpid() * MAX_JOBS + (j - jobs);
	j->name = (uint64_t)j->seed << 32;
	j->held = calloc(j->mib * MIB_SLOTS, sizeof *j->held);
	j->fd = open(j->path, O_RDWR | (strncmp(j->path, "/dev/", 5) ? O_CREAT : 0) | (is(j, "direct") ? O_DIRECT : 0), 0644);
	must(j->held != NULL && j->fd >= 0 && fstat(j->fd, &st) == 0, j, "open");
	j->device = S_ISBLK(st.st_mode);
	must(j->device || ftruncate(j->fd, offset(j, j->mib * MIB_SLOTS)) == 0, j, "extend");
	must(pthread_create(&j->thread, NULL, work, j) == 0, j, "start");
}

int main(int argc, char **argv)
{
	const struct timespec every = { .tv_nsec = 100 * 1000 * 1000 };
	int n = argc - 1;
	uint64_t seen[MAX_JOBS] = { 0 };
	sigset_t term;

	if (n < 1 || n > MAX_JOBS)
		errx(2, "want 1 to %d jobs", MAX_JOBS);
	sigemptyset(&term);
	sigaddset(&term, SIGTERM);
	pthread_sigmask(SIG_BLOCK, &term, NULL);
	for (int i = 0; i < n; i++)
		start(&jobs[i], argv[i + 1]);
	/* A line means that every job has made progress since the last one. */
	while (sigtimedwait(&term, NULL, &every) != SIGTERM) {
		uint64_t sum = 0;
		int moved = 0;

		for (int i = 0; i < n; i++)
			moved += jobs[i].steps > seen[i];
		if (moved < n)
			continue;
		for (int i = 0; i < n; i++)
			sum += seen[i] = jobs[i].steps;
		line_say("SCRIBE n=%" PRIu64, sum);
	}
	ending = true;
	for (int i = 0; i < n; i++)
		pthread_join(jobs[i].thread, NULL);
	return 0;
}
