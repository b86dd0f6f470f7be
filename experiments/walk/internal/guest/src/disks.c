/* Knows a hash of every block of the disks. It learns them when it boots. */
#include "guest.h"

enum { DISKS = 2, MOST = 2048, RUN = 32, SECTORS = PAGE / 512 };
enum { READ = 0, WRITE = 1, FLUSH = 4, DISCARD = 11, ZERO = 13, FEATURES = 1 << 9 | 1 << 13 | 1 << 14 };

static struct disk { struct queue queue; u32 blocks, hashes[MOST]; } disks[DISKS];
static u32 count, data[RUN][WORDS] PAGE_ALIGNED;

static u32 hash(const u32 *words) {
	u32 h = 0;
#pragma GCC unroll 16
	for (u32 i = 0; i < WORDS; i++) h = ((h << 5 | h >> 27) + words[i]) * 0x01000193;
	return h;
}

/* Repeats a request until it succeeds, so that an injected error leaves no doubt about the contents. */
static void request(struct disk *d, u32 kind, u32 block, void *body, u32 length) {
	struct queue *q = &d->queue;
	struct { u32 kind, unused; u64 sector; } head = {kind, 0, block * SECTORS};
	volatile u8 status = 1;
	q->buffers[0] = (struct buffer){(u32)&head, sizeof head, NEXT, length ? 1 : 2};
	q->buffers[1] = (struct buffer){(u32)body, length, NEXT | (kind == READ ? WRITABLE : 0), 2};
	q->buffers[2] = (struct buffer){(u32)&status, 1, WRITABLE, 0};
	for (;;) {
		virtio_offer(q, 0);
		virtio_notify(q);
		do idle(); while (q->used.index != q->offered.index);
		if (!status) return;
		for (tick_due = 0; !tick_due;) idle();
	}
}

static void learn(struct disk *d, u32 at, u32 n) {
	request(d, READ, at, data, n * PAGE);
	for (u32 i = 0; i < n; i++) d->hashes[at + i] = hash(data[i]);
}

static void check(struct disk *d, u32 at, u32 n) {
	request(d, READ, at, data, n * PAGE);
	for (u32 i = 0; i < n; i++)
		if (d->hashes[at + i] != hash(data[i])) wrong("block", (d - disks) * MOST + at + i);
}

void disks_start(void) {
	for (u16 port; count < DISKS && (port = virtio_open(0x1001, count, FEATURES, &disks[count].queue, 1)); count++) {
		struct disk *d = &disks[count];
		u32 blocks = in32(port + CONFIG) / SECTORS;
		d->blocks = blocks < MOST ? blocks : MOST;
		for (u32 at = 0; at < d->blocks; at += RUN) learn(d, at, RUN);
	}
}

void disks_change(void) {
	if (!count) return;
	struct disk *d = &disks[draw() % count];
	u32 how = draw() % 8, n = 1 + draw() % (how < 3 ? RUN : 4), at = draw() % (d->blocks - n + 1);
	struct { u64 sector; u32 sectors, unmap; } range = {at * SECTORS, n * SECTORS, how == 1 && draw() % 2};
	check(d, at, n);
	for (u32 i = 0; i < n; i++) {
		fill(data[i], WORDS, how == 1 || how == 3 ? 0 : draw());
		d->hashes[at + i] = hash(data[i]);
	}
	if (how < 2) request(d, how ? ZERO : DISCARD, 0, &range, sizeof range);
	else request(d, WRITE, at, data, n * PAGE);
	if (how == 0) learn(d, at, n); /* a discard need not change anything */
	if (how == 7) request(d, FLUSH, 0, 0, 0);
}

void disks_check(void) {
	for (struct disk *d = disks; d < disks + count; d++)
		for (u32 at = 0; at < d->blocks; at += RUN) check(d, at, RUN);
}
