/* Knows every word of the memory above the program and its buffers. The processors own its stretches in turn. */
#include "guest.h"

enum { MOST = 32768, HOT = 64, STRETCH = 128, DENSE_FROM = 16384, SECRET = 0x5ec2e7ab /* as in build.go */ };
enum { BUSY_CHANGES = 10, BUSY_TOUCHES = 64, STRIDE = 4 }; /* at each tick */

static u32 seeds[MOST], first, count;
static struct share {
	u32 sum;       /* of its seeds: tells if a page and its seed are both out of date */
	u32 hot, span; /* where it works at each tick */
	u32 swept, stride;
} shares[CPUS];

static u32 *page(u32 n) { return (u32 *)((first + n) * PAGE); }

static u32 owner(u32 n) { return n / STRETCH % shape.cpus; }

static int is_excluded(u32 n) { return first + n >= shape.secret_from && first + n < shape.secret_to; }

/* A restart leaves zeros in excluded memory, even in the middle of a change. */
static int holds_or_lacks(const u32 *words, u32 seed) {
	for (u32 i = 0, x = seed; i < WORDS; i++, x += seed)
		if (words[i] && words[i] != x) return 0;
	return 1;
}

static void check(u32 n) {
	if (!(is_excluded(n) ? holds_or_lacks(page(n), seeds[n]) : holds(page(n), WORDS, seeds[n]))) wrong("page", first + n);
}

/* Every other excluded page has the secret, which the walk looks for in the repository. */
static void set(u32 n, u32 seed) {
	if (is_excluded(n) && n % 2) seed = SECRET;
	shares[owner(n)].sum += seed - seeds[n];
	fill(page(n), WORDS, seeds[n] = seed);
}

static void change(u32 cpu, u32 n, u32 seed) {
	if (owner(n %= count) == cpu) check(n), set(n, seed);
}

/* Causes a write fault, but nothing to store. */
static void touch(u32 cpu, u32 n) {
	if (owner(n %= count) == cpu) __asm__ volatile("orl $0, %0" : "+m"(*page(n)));
}

/* A small guest is mostly zeros, which is cheap. A large one has enough data to get lazy memory unasked. */
void pages_start(u32 bottom, u32 top) {
	first = bottom / PAGE;
	count = top / PAGE - first < MOST ? top / PAGE - first : MOST;
	for (u32 n = 0, data = 0; n < count; n++) {
		if (n % STRETCH == 0) data = count >= DENSE_FROM || draw() % 4 == 0;
		if (data || is_excluded(n) || !holds(page(n), WORDS, 0)) set(n, data ? draw() : 0);
	}
	for (u32 cpu = 0; cpu < CPUS; cpu++) shares[cpu].hot = cpu * STRETCH, shares[cpu].span = count, shares[cpu].stride = STRIDE;
}

/* Ticks stay in one place, so that checkpoints inherit the rest. That of a busy guest has several chunks. It sweeps
   through them, up or down, and also writes here and there. */
void pages_tick(u32 cpu) {
	struct share *s = &shares[cpu];
	change(cpu, s->hot + draw() % HOT, draw() % 8 ? draw() : 0);
	if (!shape.busy) return;
	for (u32 i = 0; i < BUSY_TOUCHES; i++) touch(cpu, s->hot + (s->swept = (s->swept + s->stride) % s->span));
	for (u32 i = 0; i < BUSY_CHANGES; i++) change(cpu, s->hot + (i % 2 ? draw() : s->swept + i) % s->span, draw());
}

void pages_scribble(u32 cpu) {
	struct share *s = &shares[cpu];
	u32 at = draw() % count, zeros = draw() % 4 == 0;
	for (u32 n = draw() % (zeros ? 1024 : 640); n--;) change(cpu, at + n, zeros ? 0 : draw());
	for (u32 n = draw() % 3; n--;) change(cpu, draw(), draw());
	if (shape.busy && draw() % 4) return; /* a working set becomes known only if it outlasts a checkpoint */
	do s->hot = draw() % count; while (owner(s->hot) != cpu);
	s->span = 512 << draw() % 4;
	s->stride = draw() % 4 ? STRIDE : s->span - STRIDE;
}

void pages_check(u32 cpu) {
	u32 all = 0;
	for (u32 n = 0; n < count; n++)
		if (owner(n) == cpu) check(n), all += seeds[n];
	if (all != shares[cpu].sum) wrong("page", (u32)seeds / PAGE);
}
