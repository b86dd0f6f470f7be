/* The interrupt controllers, the timer and the serial port of a PC. */
#include "guest.h"

enum { SERIAL = 0x3f8, LINE_STATUS = SERIAL + 5, FIRST_VECTOR = 32, VECTORS = 48 };

void halt(void), on_timer(void), on_device(void);
volatile u32 tick_due;

/* Exceptions have no gates, so any of them resets the machine. */
void machine_start(void) {
	static u64 gates[VECTORS];
	for (int i = FIRST_VECTOR; i < VECTORS; i++) {
		u32 handler = (u32)(i == FIRST_VECTOR ? on_timer : on_device);
		gates[i] = (u64)((handler & 0xffff0000) | 0x8e00) << 32 | 8 << 16 | (handler & 0xffff);
	}
	struct __attribute__((packed)) { u16 limit; u64 *base; } table = {sizeof gates - 1, gates};
	__asm__ volatile("lidt %0" ::"m"(table) : "memory");

	static const u16 settings[][2] = {
		{0x20, 0x11}, {0x21, FIRST_VECTOR}, {0x21, 4}, {0x21, 1}, {0x21, 0xea},     /* timer, cascade, serial port */
		{0xa0, 0x11}, {0xa1, FIRST_VECTOR + 8}, {0xa1, 2}, {0xa1, 1}, {0xa1, 0xf3}, /* SeaBIOS gives PCI 10 and 11 */
		{0x43, 0x34}, {0x40, 0}, {0x40, 0},                                         /* 18 ticks a second */
		{SERIAL + 3, 0x80}, {SERIAL, 1}, {SERIAL + 1, 0}, {SERIAL + 3, 3},          /* 115200 baud, 8 bits */
		{SERIAL + 2, 0xc1}, {SERIAL + 4, 0x0b}, {SERIAL + 1, 1},                    /* FIFO, interrupt on input */
	};
	for (u32 i = 0; i < sizeof settings / sizeof *settings; i++) out8(settings[i][0], settings[i][1]);
}

void idle(void) {
	halt();
	virtio_acknowledge();
	frames_receive();
}

int console_read(void) { return in8(LINE_STATUS) & 1 ? in8(SERIAL) : -1; }

static void put(char c) {
	while (!(in8(LINE_STATUS) & 0x20)) idle();
	out8(SERIAL, c);
}

void print(const char *text) {
	while (*text) put(*text++);
}

void print_number(u32 n) {
	if (n >= 10) print_number(n / 10);
	put('0' + n % 10);
}
