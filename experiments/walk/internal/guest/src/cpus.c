/* Starts the further processors. At each of its own ticks, each changes its share of the pages, and does what the first
   one has asked of it. */
#include "guest.h"

enum { TRAMPOLINE = 0x8000, INIT_OTHERS = 0xc4500, START_OTHERS = 0xc4600 };

extern const u8 trampoline[], trampoline_end[];
static volatile u32 scribbles, checks = 1, checked[CPUS];

void cpus_run(u32 cpu) {
	machine_join();
	registers_start(cpu);
	clocks_start(cpu);
	checked[cpu] = checks;
	for (u32 scribbled = 0;;) {
		halt();
		u32 asked = checks;
		registers_change(cpu);
		clocks_check(cpu);
		pages_tick(cpu);
		if (checked[cpu] != asked) pages_check(cpu), checked[cpu] = asked;
		if (scribbled != scribbles) scribbled = scribbles, pages_scribble(cpu);
	}
}

/* A processor that has stopped, or lost its timer, thus silences the guest. */
static void await_others(void) {
	for (u32 cpu = 1; cpu < shape.cpus; cpu++)
		while (checked[cpu] != checks) idle();
}

void cpus_start(void) {
	if (shape.cpus == 1) return;
	for (const u8 *b = trampoline; b < trampoline_end; b++) ((volatile u8 *)TRAMPOLINE)[b - trampoline] = *b;
	*device(0xfee00300) = INIT_OTHERS;
	for (tick_due = 0; !tick_due;) idle();
	for (tick_due = 0; !tick_due;) idle();
	*device(0xfee00300) = START_OTHERS | TRAMPOLINE / PAGE;
	await_others();
}

void cpus_work(u32 work) {
	if (work & CHECK) checks++, pages_check(0), await_others();
	if (work & SCRIBBLE) scribbles++, pages_scribble(0);
}
