/* Sends a chain of frames to the next guest, and checks that of the previous one. Each frame names the random link of
   the one before, so a frame from another past does not fit either. The card's address ends in the number of guests
   and the number of this one. */
#include "guest.h"

enum { BODY = 32, BURST = 3, ETHER_TYPE = 0xb688 /* 0x88b6 */, HAS_ADDRESS = 1 << 5, ANY_LAYOUT = 1 << 27 };

static struct frame {
	u8 virtio[10], to[6], from[6];
	u16 type;
	u32 before, link, stamp, body[BODY];
} received[RING], sent[RING];
static struct queue queues[2], *const in = queues, *const out = queues + 1;
static u8 address[6];
static u32 last_sent, last_received;
u32 heard, gap_heard, gap_stamp;

static u32 seed_of(const struct frame *f) { return f->before + f->link + f->stamp; }

void frames_start(void) {
	u16 port = virtio_open(0x1000, 0, HAS_ADDRESS | ANY_LAYOUT, queues, 2);
	for (int i = 0; i < 6; i++) address[i] = in8(port + CONFIG + i);
	in->offered.flags = out->offered.flags = 1; /* no interrupts */
	for (int i = 0; i < RING; i++) {
		out->buffers[i] = (struct buffer){(u32)&sent[i], sizeof *sent, 0, 0};
		in->buffers[i] = (struct buffer){(u32)&received[i], sizeof *received, WRITABLE, 0};
		virtio_offer(in, i);
	}
	virtio_notify(in);
}

void frames_send(void) {
	for (int n = 0; n < BURST && (u16)(out->offered.index - out->used.index) < RING; n++) {
		struct frame *f = &sent[out->offered.index % RING];
		for (int i = 0; i < 6; i++) f->to[i] = f->from[i] = address[i];
		f->to[5] = address[5] % address[4] + 1;
		f->type = ETHER_TYPE, f->before = last_sent, f->link = last_sent = draw(), f->stamp = stamp;
		fill(f->body, BODY, seed_of(f));
		virtio_offer(out, f - sent);
	}
	virtio_notify(out);
}

void frames_receive(void) {
	if (in->seen == in->used.index) return;
	for (; in->seen != in->used.index; in->seen++) {
		struct frame *f = &received[in->used.ring[in->seen % RING].id % RING];
		if (f->type == ETHER_TYPE && f->to[5] == address[5]) {
			int whole = holds(f->body, BODY, seed_of(f));
			if (!whole || f->before != last_received) gap_heard = heard, gap_stamp = stamp;
			if (whole) last_received = f->link, heard = f->stamp;
		}
		virtio_offer(in, f - received);
	}
	if (!(in->used.flags & 1)) virtio_notify(in);
}
