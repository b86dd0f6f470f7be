/* Keeps known values in the vector registers of each processor, which the compiler leaves alone. With AVX, they are
   twice as wide. */
#include <cpuid.h>

#include "guest.h"

enum { REGISTERS = 8, WIDEST = 8 /* words */, OSFXSR = 1 << 9, OSXSAVE = 1 << 18 };

static u32 seeds[CPUS], width;

#define EACH(instruction, words) \
	__asm__ volatile(".irp r, 0, 1, 2, 3, 4, 5, 6, 7\n" instruction "\n.endr" ::"r"(words) : "memory")

static void load(u32 cpu) {
	u32 words[REGISTERS * WIDEST];
	fill(words, REGISTERS * width, seeds[cpu] = draw());
	if (width == WIDEST) EACH("vmovdqu 32 * \\r(%0), %%ymm\\r", words);
	else EACH("movdqu 16 * \\r(%0), %%xmm\\r", words);
}

void registers_start(u32 cpu) {
	u32 a, b, c, d;
	__cpuid(1, a, b, c, d);
	int avx = c & bit_AVX && c & bit_XSAVE;
	__asm__ volatile("mov %0, %%cr4" ::"r"(OSFXSR | (avx ? OSXSAVE : 0)));
	if (avx) __asm__ volatile("xsetbv" ::"a"(7), "c"(0), "d"(0));
	width = avx ? WIDEST : WIDEST / 2;
	load(cpu);
}

void registers_check(u32 cpu) {
	u32 words[REGISTERS * WIDEST];
	if (width == WIDEST) EACH("vmovdqu %%ymm\\r, 32 * \\r(%0)", words);
	else EACH("movdqu %%xmm\\r, 16 * \\r(%0)", words);
	if (!holds(words, REGISTERS * width, seeds[cpu])) wrong("register", cpu);
}

void registers_change(u32 cpu) {
	registers_check(cpu);
	load(cpu);
}
