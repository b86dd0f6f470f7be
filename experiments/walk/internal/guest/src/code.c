/* Rewrites a function, and knows what it must return. A stale translation returns something else. */
#include "guest.h"

static volatile u8 code[PAGE] PAGE_ALIGNED;
static u32 value;

void code_check(void) {
	if (((u32 (*)(void))code)() != value) wrong("code", (u32)code / PAGE);
}

void code_change(void) {
	value = draw();
	code[0] = 0xb8; /* mov $value, %eax */
	for (int i = 0; i < 4; i++) code[1 + i] = value >> 8 * i;
	code[5] = 0xc3; /* ret */
	code_check();
}
