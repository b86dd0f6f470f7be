/* Finds virtio devices on the first PCI bus, and feeds their queues. */
#include "guest.h"

enum { FEATURES = 4, QUEUE_PAGE = 8, QUEUE_SIZE = 12, QUEUE_SELECT = 14, NOTIFY = 16, STATUS = 18, INTERRUPT = 19 };

static u16 ports[2 + CARDS];
static u32 opened;

static u16 pci_register(u32 slot, u32 offset) {
	out32(0xcf8, 1u << 31 | slot << 11 | offset);
	return 0xcfc;
}

/* Returns the port of the nth device of a kind, or 0. */
u16 virtio_open(u16 kind, u32 nth, u32 features, struct queue *queues, u32 count) {
	for (u32 slot = 0; slot < 32; slot++) {
		if (in32(pci_register(slot, 0)) != ((u32)kind << 16 | 0x1af4) || nth--) continue;
		u16 port = in32(pci_register(slot, 0x10)) & ~3;
		out16(pci_register(slot, 4), 7); /* ports, memory and DMA */
		out8(port + STATUS, 0);
		out8(port + STATUS, 3);
		out32(port + FEATURES, features);
		for (u32 i = 0; i < count; i++) {
			queues[i].port = port, queues[i].number = i;
			out16(port + QUEUE_SELECT, i);
			if (in16(port + QUEUE_SIZE) != RING) wrong("queue", slot);
			out32(port + QUEUE_PAGE, (u32)&queues[i] / PAGE);
		}
		out8(port + STATUS, 7);
		return ports[opened++] = port;
	}
	return 0;
}

void virtio_offer(struct queue *q, u16 buffer) {
	__asm__ volatile("" ::: "memory");
	q->offered.ring[q->offered.index % RING] = buffer;
	q->offered.index++;
}

void virtio_notify(struct queue *q) { out16(q->port + NOTIFY, q->number); }

void virtio_acknowledge(void) {
	for (u32 i = 0; i < opened; i++) in8(ports[i] + INTERRUPT);
}
