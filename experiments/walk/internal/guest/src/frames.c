/* Sends a chain of frames through each card to the next guest, and checks that of the previous one. Each frame names the
   random link of the one before, so a frame from another past does not fit either. A card's address ends in the number
   of guests and the number of this one. */
#include "guest.h"

enum { ETHER_TYPE = 0xb688 /* 0x88b6 */, HAS_ADDRESS = 1 << 5, MERGES = 1 << 15, ANY_LAYOUT = 1 << 27 };
enum { VIRTIO = 12, ETHERNET = 14, SMALL = 160, LARGEST = VIRTIO + ETHERNET + 65520 }; /* bytes */

struct frame {
	u8 virtio[VIRTIO - 2];
	u16 pieces;
	u8 to[6], from[6];
	u16 type, length; /* from to on */
	u32 before, link, stamp, body[];
};

/* A large frame arrives in several pieces, as it does in Linux. */
static struct card {
	struct queue in, out;
	u8 address[6], *received, *sent;
	u32 last_sent, last_received, heard;
} cards[CARDS];
static u32 piece, slot, slots; /* the sizes of a buffer for receiving and for sending, and the number of the latter */
u32 heard, gap_heard, gap_stamp;

static u32 seed_of(const struct frame *f) { return f->before + f->link + f->stamp + f->length; }

static u32 body_bytes(const struct frame *f) { return VIRTIO + f->length - sizeof *f; }

void frames_allocate(void) {
	piece = shape.mtu ? 2048 : 256, slots = shape.mtu ? 8 : RING;
	slot = shape.mtu ? (VIRTIO + ETHERNET + shape.mtu + 3) & ~3 : 256;
	for (struct card *c = cards; c < cards + shape.cards; c++)
		c->received = allocate(RING * piece + LARGEST + piece), c->sent = allocate(slots * slot);
}

void frames_start(void) {
	for (struct card *c = cards; c < cards + shape.cards; c++) {
		u16 port = virtio_open(0x1000, c - cards, HAS_ADDRESS | MERGES | ANY_LAYOUT, &c->in, 2);
		for (int i = 0; i < 6; i++) c->address[i] = in8(port + CONFIG + i);
		c->in.offered.flags = c->out.offered.flags = 1; /* no interrupts */
		for (int i = 0; i < RING; i++) {
			c->in.buffers[i] = (struct buffer){(u32)c->received + i * piece, piece, WRITABLE, 0};
			virtio_offer(&c->in, i);
		}
		virtio_notify(&c->in);
	}
}

static u32 draw_length(void) {
	u32 how = lasting & FLOOD ? 0 : draw() % 16, most = ETHERNET + shape.mtu;
	return !shape.mtu || how > 3 ? SMALL : how ? SMALL + draw() % (most - SMALL) : most;
}

/* A busy guest also sends to all, from addresses that the switch has to learn. Those frames are not in the chain. */
static void send(struct card *c) {
	u32 at = c->out.offered.index % slots;
	struct frame *f = (struct frame *)(c->sent + at * slot);
	int to_all = shape.busy && draw() % 16 == 0;
	for (int i = 0; i < VIRTIO - 2; i++) f->virtio[i] = 0;
	for (int i = 0; i < 6; i++) f->from[i] = c->address[i], f->to[i] = to_all ? 0xff : c->address[i];
	f->type = ETHER_TYPE, f->length = draw_length(), f->before = c->last_sent, f->link = draw(), f->stamp = stamp;
	if (to_all) f->from[2] = draw() % 4;
	else f->to[5] = c->address[5] % c->address[4] + 1, c->last_sent = f->link;
	fill(f->body, (body_bytes(f) + 3) / 4, seed_of(f));
	c->out.buffers[at] = (struct buffer){(u32)f, VIRTIO + f->length, 0, 0};
	virtio_offer(&c->out, at);
}

/* IP packets are for the faults that look into frames. Nobody reads them. They are UDP, TCP or ICMP, of both versions,
   between the ports 7 or 8. Some have the tag of a VLAN, a further header, or are fragments. */
static void send_packet(struct card *c) {
	static const u8 protocols[] = {17, 17, 6, 6, 1}, extensions[] = {0, 44, 51};
	u32 at = c->out.offered.index % slots, six = draw() % 2, tag = draw() % 4 ? 0 : 4, odd = draw() % 3 == 0;
	u32 length = SMALL - ETHERNET - tag;
	struct frame *f = (struct frame *)(c->sent + at * slot);
	u8 *ip = (u8 *)f + VIRTIO + ETHERNET + tag, *transport = ip + (six ? 40 + 8 * odd : 20);
	fill((u32 *)f, (VIRTIO + SMALL) / 4, 0);
	for (int i = 0; i < 6; i++) f->from[i] = f->to[i] = c->address[i];
	f->to[5] = c->address[5] % c->address[4] + 1, f->type = 0x0081;
	ip[-2] = six ? 0x86 : 0x08, ip[-1] = six ? 0xdd : 0x00; /* without a tag, this is the type */
	ip[0] = six ? 0x60 : 0x45, ip[six ? 5 : 3] = six ? length - 40 : length, ip[six ? 6 : 9] = protocols[draw() % 5];
	if (odd && six) ip[40] = ip[6], ip[6] = extensions[draw() % 3];
	else if (odd) ip[5] = draw() % 4, ip[6] = draw() % 2 << 5, ip[7] = draw() % 2; /* its ID, "more", and its offset */
	transport[1] = transport[3] = 7 + draw() % 2, transport[5] = ip + length - transport;
	transport[6] = 1, transport[12] = 0x50; /* UDP has a checksum, and TCP no options */
	c->out.buffers[at] = (struct buffer){(u32)f, VIRTIO + SMALL, 0, 0};
	virtio_offer(&c->out, at);
}

static int has_room(const struct card *c) { return (u16)(c->out.offered.index - c->out.used.index) < slots; }

void frames_send(void) {
	u32 burst = shape.busy || lasting & FLOOD ? 8 : 3;
	for (struct card *c = cards; c < cards + shape.cards; c++) {
		for (u32 n = 0; n <= burst && has_room(c); n++) { /* a cut mostly falls between bursts, so their ends are checked */
			if (n == 1) send_packet(c);
			else send(c);
		}
		virtio_notify(&c->out);
	}
}

static int is_whole(const struct frame *f, u32 bytes) {
	if (bytes < sizeof *f || bytes != VIRTIO + (u32)f->length) return 0;
	u32 words = body_bytes(f) / 4, tail = (1 << 8 * (body_bytes(f) % 4)) - 1;
	return holds(f->body, words, seed_of(f)) && !((f->body[words] ^ (words + 1) * seed_of(f)) & tail);
}

static void judge(struct card *c, const struct frame *f, u32 bytes) {
	int to_me = f->to[5] == c->address[5];
	if (f->type != ETHER_TYPE || (!to_me && f->to[5] != 0xff)) return;
	int whole = is_whole(f, bytes) && f->from[3] == c->address[3];
	if (!whole || (to_me && f->before != c->last_received)) gap_heard = c->heard, gap_stamp = stamp;
	if (whole && to_me) c->last_received = f->link, c->heard = f->stamp;
}

/* The device fills the buffers in their order, so the pieces of a frame are adjacent unless they wrap around. */
static void receive(struct card *c) {
	struct queue *q = &c->in;
	u32 first = q->seen % RING, bytes = 0, *words = (u32 *)c->received;
	struct frame *f = (struct frame *)(c->received + first * piece);
	u32 pieces = f->pieces;
	if (q->used.ring[first].id != first || !pieces || pieces > LARGEST / piece + 1) wrong("ring", first), pieces = 1;
	for (u32 i = 0; i < pieces; i++) bytes += q->used.ring[(first + i) % RING].length;
	for (u32 i = RING * piece / 4; i < (first + pieces) * piece / 4; i++) words[i] = words[i - RING * piece / 4];
	judge(c, f, bytes);
	while (pieces--) virtio_offer(q, q->seen++ % RING);
}

/* A stamp counts as heard when it has come through all cards. */
void frames_receive(void) {
	int agreed = 1;
	for (struct card *c = cards; c < cards + shape.cards && !(lasting & DEAF); c++) {
		u16 seen = c->in.seen;
		for (u16 end = c->in.used.index; (short)(end - c->in.seen) > 0;) receive(c);
		__sync_synchronize(); /* the device asks for a notice, and then looks at the ring again */
		if (seen != c->in.seen && !(c->in.used.flags & 1)) virtio_notify(&c->in);
		agreed &= c->heard == cards->heard;
	}
	if (agreed && !(lasting & DEAF)) heard = cards->heard;
}
