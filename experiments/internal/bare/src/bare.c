/* A Multiboot kernel that drives one virtio-net card and never touches a payload. See bare.go for its command line.
 *
 * The card is used through the legacy interface (virtio 1.2, sections 2.7 and 4.1.4.10). QEMU completes buffers in
 * order, so entry i of a ring is always buffer i. */
#include <stdint.h>

#define REGISTER(address) (*(volatile uint32_t *)(address))

enum { LOCAL_APIC = 0xfee00000, HPET = 0xfed00000, SERIAL = 0x3f8, TICKS_PER_MS = 100000, VECTOR = 0x30 };

/* The entry passes the Multiboot information to run. An interrupt only ends hlt. */
__asm__(".section .text.unlikely, \"ax\"\n" /* which the linker puts first */
	".balign 4; .long 0x1badb002, 0, 0xe4524ffe\n"
	".globl _start\n"
	"_start: lgdt segments_at; ljmp $8, $flat\n"
	"flat: mov $stack_top, %esp; push %ebx; call run\n"
	"wake: movl $0, 0xfee000b0; iret\n"
	".balign 8\n"
	"segments: .quad 0, 0x00cf9a000000ffff\n"
	"segments_at: .word 15; .long segments\n"
	".bss; .balign 16; .skip 16384; stack_top:\n"
	".text");
extern const char wake[];

static void out8(uint16_t port, uint8_t v) { __asm__ volatile("outb %0, %1" : : "a"(v), "Nd"(port) : "memory"); }
static void out16(uint16_t port, uint16_t v) { __asm__ volatile("outw %0, %1" : : "a"(v), "Nd"(port) : "memory"); }
static void out32(uint16_t port, uint32_t v) { __asm__ volatile("outl %0, %1" : : "a"(v), "Nd"(port) : "memory"); }

static uint8_t in8(uint16_t port)
{
	uint8_t v;
	__asm__ volatile("inb %1, %0" : "=a"(v) : "Nd"(port));
	return v;
}

static uint32_t in32(uint16_t port)
{
	uint32_t v;
	__asm__ volatile("inl %1, %0" : "=a"(v) : "Nd"(port));
	return v;
}

/* Interrupts are enabled only here, so none is missed between a look at a ring and hlt. */
static void doze(void) { __asm__ volatile("sti; hlt; cli" : : : "memory"); }

static uint32_t now(void) { return REGISTER(HPET + 0xf0); }

static void start_clocks(void)
{
	static uint64_t gates[256];
	for (int i = 0; i < 256; i++)
		gates[i] = (uint64_t)(((uint32_t)wake & 0xffff0000) | 0x8e00) << 32 | 8 << 16 | ((uint32_t)wake & 0xffff);
	uint16_t at[3] = {sizeof gates - 1, (uint32_t)gates & 0xffff, (uint32_t)gates >> 16};
	__asm__ volatile("lidt %0" : : "m"(at) : "memory");
	out8(0x21, 0xff); /* mask both 8259s */
	out8(0xa1, 0xff);
	REGISTER(LOCAL_APIC + 0xf0) = 0x1ff;             /* enable it */
	REGISTER(LOCAL_APIC + 0x3e0) = 0xb;              /* its timer counts nanoseconds, */
	REGISTER(LOCAL_APIC + 0x320) = 1 << 17 | VECTOR; /* is periodic, */
	REGISTER(LOCAL_APIC + 0x380) = 100000000;        /* and ends a doze after 0.1 s */
	REGISTER(HPET + 0x10) = 1;
}

/* Lines have the format of experiments/guests/programs/src/line.h. */
static uint32_t line_hash;

static void put(char c)
{
	while (!(in8(SERIAL + 5) & 0x20)) {
	}
	out8(SERIAL, c);
	line_hash = (line_hash ^ (uint8_t)c) * 16777619;
}

static void put_text(const char *s)
{
	while (*s)
		put(*s++);
}

static void put_number(uint32_t n)
{
	if (n >= 10)
		put_number(n / 10);
	put('0' + n % 10);
}

/* say prints a line in which each % stands for the next number. */
static void say(const char *format, const uint32_t *numbers)
{
	line_hash = 2166136261;
	put_text("FERMATA ");
	for (; *format; format++)
		*format == '%' ? put_number(*numbers++) : put(*format);
	uint32_t hash = line_hash;
	put_text(" #");
	for (int shift = 28; shift >= 0; shift -= 4)
		put("0123456789abcdef"[hash >> shift & 15]);
	put('\n');
}

/* setting returns the number after name in the command line, or 0. */
static uint32_t setting(const char *line, const char *name)
{
	for (; *line; line++) {
		int i = 0;
		while (name[i] && name[i] == line[i])
			i++;
		if (name[i])
			continue;
		uint32_t n = 0;
		for (; line[i] >= '0' && line[i] <= '9'; i++)
			n = 10 * n + line[i] - '0';
		return n;
	}
	return 0;
}

enum { SLOTS = 256, CARD_HEADER = 10, ETHERNET = 14, SHORTEST = 60, ETHER_TYPE = 0xb688 /* 0x88b6 */ };
enum { RECEIVE, TRANSMIT };
enum kind { DATA, QUESTION, ANSWER };

struct address {
	uint8_t bytes[6];
};

struct __attribute__((packed)) buffer {
	uint8_t card_header[CARD_HEADER];
	struct address to, from;
	uint16_t ether_type, kind;
	uint32_t number; /* among the sender's frames, from 1; 0 while it looks for its peer; in an answer, the question's */
	uint32_t gaps;   /* in an answer: how often a number was not the next one */
	uint8_t payload[65536 + 30];
};

static struct ring {
	struct {
		uint64_t address;
		uint32_t length;
		uint16_t flags, next;
	} descriptors[SLOTS];
	volatile uint16_t offered_flags, offered, offers[SLOTS], interrupt_at;
	volatile uint16_t used_flags __attribute__((aligned(4096))), used;
	uint32_t uses[2 * SLOTS];
	volatile uint16_t notify_at;
} rings[2];

static struct buffer buffers[2][SLOTS];
static uint16_t card; /* its first port */
static struct address self, peer = {{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}};
static uint32_t longest = ETHERNET + 1500;

static uint32_t config(uint32_t device, uint32_t offset)
{
	out32(0xcf8, 0x80000000 | device << 11 | offset);
	return in32(0xcfc);
}

static void config_set(uint32_t device, uint32_t offset, uint32_t bits) { out32(0xcfc, config(device, offset) | bits); }

/* offer gives the card the next buffer of a ring. */
static void offer(int which)
{
	struct ring *r = &rings[which];
	uint16_t at = r->offered;
	__sync_synchronize();
	r->offered = at + 1;
	__sync_synchronize();
	if (r->notify_at == at)
		out16(card + 16, which);
}

static void start_interrupts(uint32_t device)
{
	uint32_t at = config(device, 0x34) & 0xff;
	while ((config(device, at) & 0xff) != 0x11) /* MSI-X */
		at = config(device, at) >> 8 & 0xff;
	uint32_t place = config(device, at + 4);
	uint32_t entry = (config(device, 0x10 + 4 * (place & 7)) & ~15u) + (place & ~7u);
	config_set(device, at, 0x80000000);
	REGISTER(entry) = LOCAL_APIC;
	REGISTER(entry + 8) = VECTOR;
	REGISTER(entry + 12) = 0;
}

static void start_card(void)
{
	enum { HAS_MTU = 1 << 3, HAS_MAC = 1 << 5, ANY_LAYOUT = 1 << 27, EVENT_INDEX = 1 << 29 };
	enum { STATUS = 18, DRIVER = 3, READY = 7, PROPERTIES = 24, CARD_WRITES = 2 };
	uint32_t device = 0;
	while (config(device, 0) != 0x10001af4)
		if (++device == 32)
			for (say("BARE-NO-CARD", 0);;)
				doze();
	config_set(device, 4, 7); /* ports, memory and DMA */
	card = config(device, 0x10) & ~3u;
	out8(card + STATUS, 0);
	out8(card + STATUS, DRIVER);
	start_interrupts(device);
	uint32_t features = in32(card) & (HAS_MTU | HAS_MAC | ANY_LAYOUT | EVENT_INDEX);
	out32(card + 4, features);
	for (int i = 0; i < 6; i++)
		self.bytes[i] = in8(card + PROPERTIES + i);
	if (features & HAS_MTU)
		longest = ETHERNET + (in8(card + PROPERTIES + 10) | in8(card + PROPERTIES + 11) << 8);
	for (int which = RECEIVE; which <= TRANSMIT; which++) {
		struct ring *r = &rings[which];
		for (int i = 0; i < SLOTS; i++) {
			r->descriptors[i].address = (uint32_t)&buffers[which][i];
			r->descriptors[i].length = sizeof(struct buffer);
			r->descriptors[i].flags = which == RECEIVE ? CARD_WRITES : 0;
			r->offers[i] = i;
		}
		out16(card + 14, which);
		out32(card + 8, (uint32_t)r >> 12);
		out16(card + 22, 0); /* the entry of start_interrupts */
	}
	out8(card + STATUS, READY);
	for (int i = 0; i < SLOTS; i++)
		offer(RECEIVE);
}

/* await dozes until the card has used the buffer at a position of a ring, or for a while. */
static void await(struct ring *r, uint16_t position)
{
	r->interrupt_at = position;
	__sync_synchronize();
	if ((int16_t)(r->used - position) <= 0)
		doze();
}

static uint32_t sent, answered, has_peer, expected = 1, gaps;

static void send(enum kind kind, uint32_t number, uint32_t length)
{
	struct ring *r = &rings[TRANSMIT];
	while ((uint16_t)(r->offered - r->used) == SLOTS)
		await(r, r->offered - SLOTS + 8);
	struct buffer *b = &buffers[TRANSMIT][r->offered % SLOTS];
	b->to = peer, b->from = self, b->ether_type = ETHER_TYPE, b->kind = kind, b->number = number, b->gaps = gaps;
	r->descriptors[r->offered % SLOTS].length = CARD_HEADER + length;
	offer(TRANSMIT);
}

/* receive handles the frames that have arrived. If there are none, it waits a while for one. */
static void receive(void)
{
	static uint16_t handled;
	struct ring *r = &rings[RECEIVE];
	for (await(r, handled); handled != r->used; handled++, offer(RECEIVE)) {
		__sync_synchronize();
		const struct buffer *b = &buffers[RECEIVE][handled % SLOTS];
		if (b->ether_type != ETHER_TYPE)
			continue;
		peer = b->from, has_peer = 1;
		if (b->kind == ANSWER) {
			answered = b->number, gaps = b->gaps;
			continue;
		}
		if (b->number)
			gaps += b->number != expected, expected = b->number + 1;
		if (b->kind == QUESTION)
			send(ANSWER, b->number, SHORTEST);
	}
}

static void settle(void)
{
	while (answered != sent)
		receive();
}

/* Like TCP in Linux, a stream keeps 3 MB in flight, and every second frame is answered. */
static void stream(uint32_t ticks)
{
	uint32_t window = 3000000 / longest < SLOTS ? 3000000 / longest : SLOTS, first = sent, begun = now();
	do {
		for (int i = 1; i <= 64; i++) {
			while (sent - answered >= window)
				receive();
			send(i % 2 ? DATA : QUESTION, ++sent, longest);
		}
	} while (now() - begun < ticks);
	settle();
	say("BARE-STREAM frames=% length=% ticks=% gaps=%", (uint32_t[]){sent - first, longest, now() - begun, gaps});
}

static void round_trips(uint32_t ticks)
{
	uint32_t first = sent, begun = now();
	do {
		for (int i = 0; i < 32; i++) {
			send(QUESTION, ++sent, SHORTEST);
			settle();
		}
	} while (now() - begun < ticks);
	say("BARE-TRIPS frames=% ticks=%", (uint32_t[]){sent - first, now() - begun});
}

void run(const uint32_t *multiboot)
{
	const char *line = (const char *)multiboot[4];
	uint32_t times = setting(line, "bare.times="), ticks = setting(line, "bare.ms=") * TICKS_PER_MS;
	uint32_t flood = setting(line, "bare.flood="), alternate = setting(line, "bare.alternate=");
	start_clocks();
	start_card();
	while (flood)
		send(DATA, ++sent, longest);
	if (times) {
		while (!has_peer) {
			send(QUESTION, 0, SHORTEST);
			receive();
		}
		while (alternate) {
			stream(ticks);
			round_trips(ticks / 2);
		}
		for (uint32_t i = 0; i < times; i++)
			stream(ticks);
		for (uint32_t begun = now(); now() - begun < 700 * TICKS_PER_MS;)
			doze();
		say("BARE-RESTED", 0);
		for (uint32_t i = 0; i < times; i++)
			round_trips(ticks / 2);
	}
	for (;;)
		receive();
}
