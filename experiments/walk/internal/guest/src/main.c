/* Works a little at each tick, and answers the requests that console.go describes. */
#include "guest.h"

u32 stamp, lasting;
static u32 state, unallocated = 2 << 20;
static volatile u32 wrong_where;
static const char *volatile wrong_what;

/* Only for the start. All memory that is left then belongs to pages.c. */
void *allocate(u32 bytes) {
	u32 at = unallocated;
	unallocated += (bytes + PAGE - 1) / PAGE * PAGE;
	return (void *)at;
}

/* Two processors may draw the same number, which does no harm. */
u32 draw(void) {
	u32 x = state += 0x9e3779b9;
	x = (x ^ x >> 16) * 0x85ebca6b;
	x = (x ^ x >> 13) * 0xc2b2ae35;
	return x ^ x >> 16;
}

/* The seed 0 stands for zeros. */
void fill(u32 *words, u32 count, u32 seed) {
#pragma GCC unroll 16
	for (u32 i = 0, x = 0; i < count; i++) words[i] = x += seed;
}

int holds(const u32 *words, u32 count, u32 seed) {
	u32 differs = 0;
#pragma GCC unroll 32
	for (u32 i = 0, x = 0; i < count; i++) differs |= words[i] ^ (x += seed);
	return !differs;
}

void wrong(const char *what, u32 where) {
	if (!wrong_what) wrong_where = where, wrong_what = what;
}

/* The clock makes each future of a checkpoint a different one. */
static void stir(void) { state ^= __builtin_ia32_rdtsc(); }

static void answer(u32 id, u32 new_stamp, u32 work) {
	u32 before = stamp;
	code_check();
	registers_check(0);
	clocks_check(0);
	if (new_stamp) {
		stamp = new_stamp, lasting = work;
		code_change();
		registers_change(0);
		frames_send();
	}
	cpus_work(work);
	if (work & CHECK) disks_check();
	for (u32 n = work & SCRIBBLE && lasting & WRITE_DISKS ? draw() % 6 : 0; n--;) disks_change();
	u32 fields[] = {id, before, heard, gap_heard, gap_stamp, wrong_where};
	print("\n");
	for (u32 i = 0; i < sizeof fields / sizeof *fields; i++) print_number(fields[i]), print(" ");
	print(wrong_what ? wrong_what : "-");
	print(" .\n");
	if (work & CRASH) __builtin_trap();
	if (work & POWER_OFF) machine_power_off();
}

/* A checkpoint may contain half a request, so a request ends with the sum of its fields. */
static void take(char c) {
	static u32 fields[4], at;
	if (c >= '0' && c <= '9') {
		fields[at % 4] = fields[at % 4] * 10 + c - '0';
	} else if (c == ' ') {
		at++;
	} else {
		if (c == '.' && at == 3 && fields[0] + fields[1] + fields[2] == fields[3]) answer(fields[0], fields[1], fields[2]);
		fill(fields, 4, at = 0);
	}
}

static void tick(void) {
	tick_due = 0;
	stir();
	code_check();
	registers_change(0);
	clocks_check(0);
	pages_tick(0);
	frames_send();
	if (lasting & WRITE_DISKS && draw() % (shape.busy ? 8 : 3) == 0) disks_change();
}

void run(const u32 *multiboot) {
	stir();
	shape_read((const char *)multiboot[4]);
	frames_allocate();
	pages_start(unallocated, multiboot[2] * 1024); /* the memory above 1 MiB, which leaves the last MiB to the firmware */
	code_change();
	machine_start();
	registers_start(0);
	clocks_start(0);
	frames_start();
	disks_start();
	cpus_start();
	print("\nbooted\n");
	for (;; idle()) {
		if (tick_due) tick();
		for (int c; (c = console_read()) >= 0;) take(c);
	}
}
