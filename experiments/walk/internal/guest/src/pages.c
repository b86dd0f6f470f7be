/* Knows every word of the memory above the program. */
#include "guest.h"

enum { FIRST = 512, MOST = 32768, HOT = 64, STRETCH = 128, DENSE_FROM = 16384 };

static u32 seeds[MOST], count, hot;
static u32 sum; /* of seeds: tells if a page and its seed are both out of date */

static u32 *page(u32 n) { return (u32 *)((FIRST + n) * PAGE); }

static void check(u32 n) {
	if (!holds(page(n), WORDS, seeds[n])) wrong("page", FIRST + n);
}

static void set(u32 n, u32 seed) {
	sum += seed - seeds[n];
	fill(page(n), WORDS, seeds[n] = seed);
}

static void change(u32 n, u32 seed) {
	check(n % count);
	set(n % count, seed);
}

/* A small guest is mostly zeros, which is cheap. A large one has enough data to get lazy memory unasked. */
void pages_start(u32 top) {
	count = top / PAGE - FIRST < MOST ? top / PAGE - FIRST : MOST;
	for (u32 n = 0, data = 0; n < count; n++) {
		if (n % STRETCH == 0) data = count >= DENSE_FROM || draw() % 4 == 0;
		if (data || !holds(page(n), WORDS, 0)) set(n, data ? draw() : 0);
	}
}

/* Ticks stay in one place, so that checkpoints inherit the rest. */
void pages_tick(void) { change(hot + draw() % HOT, draw() % 8 ? draw() : 0); }

void pages_scribble(void) {
	u32 at = draw() % count, zeros = draw() % 4 == 0;
	for (u32 n = draw() % (zeros ? 1024 : 640); n--;) change(at + n, zeros ? 0 : draw());
	for (u32 n = draw() % 3; n--;) change(draw(), draw());
	hot = draw() % count;
}

void pages_check(void) {
	u32 all = 0;
	for (u32 n = 0; n < count; n++) check(n), all += seeds[n];
	if (all != sum) wrong("page", (u32)seeds / PAGE);
}
