/* Preloaded into QEMU, this makes the clocks of its machine run SLOWDOWN times slower than real time. To its
 * software, the machine is then that much faster. The compiler's command line defines SLOWDOWN.
 *
 * An exit to an emulated KVM takes about a millisecond. In real time, the timer ticks of a busy guest alone
 * take most of a processor, and all of it when the host is a little slower. Fermata's deadlines pass meanwhile.
 *
 * QEMU derives all emulated timers from CLOCK_MONOTONIC, and waits for them in ppoll. The time stamp counter
 * keeps its pace, so Linux measures a higher frequency for it. libfaketime cannot do this job: it leaves files in
 * /dev/shm when its process is killed, and the rig kills QEMU to cut the power.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <time.h>

#define SECOND INT64_C(1000000000)

/* The slow clock stays ahead of the real one. Idle threads pass its readings to the kernel as deadlines, and would
 * not wait at all if those were in the past. */
#define HEAD_START (365 * 24 * 3600 * SECOND)

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_ppoll)(struct pollfd *, nfds_t, const struct timespec *, const sigset_t *);

static int64_t nanoseconds(struct timespec t)
{
	return t.tv_sec * SECOND + t.tv_nsec;
}

static struct timespec timespec_of(int64_t ns)
{
	return (struct timespec){ .tv_sec = ns / SECOND, .tv_nsec = ns % SECOND };
}

int clock_gettime(clockid_t id, struct timespec *t)
{
	if (real_clock_gettime == NULL)
		real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
	int status = real_clock_gettime(id, t);

	if (status == 0 && id == CLOCK_MONOTONIC)
		*t = timespec_of(HEAD_START + nanoseconds(*t) / SLOWDOWN);
	return status;
}

int ppoll(struct pollfd *fds, nfds_t count, const struct timespec *timeout, const sigset_t *mask)
{
	if (real_ppoll == NULL)
		real_ppoll = dlsym(RTLD_NEXT, "ppoll");
	if (timeout == NULL)
		return real_ppoll(fds, count, NULL, mask);
	struct timespec longer = timespec_of(nanoseconds(*timeout) * SLOWDOWN);

	return real_ppoll(fds, count, &longer, mask);
}
