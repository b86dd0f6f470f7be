/* The interrupt controllers, the timer and the serial port of a PC. */
#include "guest.h"

enum { SERIAL = 0x3f8, LINE_STATUS = SERIAL + 5, FIRST_VECTOR = 32, VECTORS = 64, LOCAL_VECTOR = 48 };
enum { POWER_CONTROL = 0x604 /* where SeaBIOS puts it */, SLEEP = 0x2000 };

void on_timer(void), on_device(void), on_local(void);
volatile u32 tick_due;
static u64 gates[VECTORS];

static void load_gates(void) {
	struct __attribute__((packed)) { u16 limit; u64 *base; } table = {sizeof gates - 1, gates};
	__asm__ volatile("lidt %0" ::"m"(table) : "memory");
}

/* Exceptions have no gates, so any of them resets the machine. */
void machine_start(void) {
	for (int i = FIRST_VECTOR; i < VECTORS; i++) {
		u32 handler = (u32)(i == FIRST_VECTOR ? on_timer : i < LOCAL_VECTOR ? on_device : on_local);
		gates[i] = (u64)((handler & 0xffff0000) | 0x8e00) << 32 | 8 << 16 | (handler & 0xffff);
	}
	load_gates();

	const u16 settings[][2] = {
		{0x20, 0x11}, {0x21, FIRST_VECTOR}, {0x21, 4}, {0x21, 1}, {0x21, 0xea},     /* timer, cascade, serial port */
		{0xa0, 0x11}, {0xa1, FIRST_VECTOR + 8}, {0xa1, 2}, {0xa1, 1}, {0xa1, 0xf3}, /* SeaBIOS gives PCI 10 and 11 */
		{0x43, 0x34}, {0x40, 0}, {0x40, shape.busy ? 0x40 : 0},                     /* 73 or 18 ticks a second */
		{SERIAL + 3, 0x80}, {SERIAL, 1}, {SERIAL + 1, 0}, {SERIAL + 3, 3},          /* 115200 baud, 8 bits */
		{SERIAL + 2, 0xc1}, {SERIAL + 4, 0x0b}, {SERIAL + 1, 1},                    /* FIFO, interrupt on input */
	};
	for (u32 i = 0; i < sizeof settings / sizeof *settings; i++) out8(settings[i][0], settings[i][1]);
}

/* A further processor ticks by the timer of its local APIC, which counts nanoseconds. */
void machine_join(void) {
	load_gates();
	*device(0xfee000f0) = 0x100 | (VECTORS - 1);  /* on */
	*device(0xfee003e0) = 0xb;                    /* undivided */
	*device(0xfee00320) = 0x20000 | LOCAL_VECTOR; /* periodic */
	*device(0xfee00380) = shape.busy ? 15000000 : 50000000;
}

void machine_power_off(void) {
	out16(POWER_CONTROL, SLEEP);
	for (;;) halt();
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
