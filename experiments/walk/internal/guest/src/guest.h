/* What the parts of the guest know of each other. */
typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned u32;
typedef unsigned long long u64;

enum { PAGE = 4096, WORDS = PAGE / 4, CPUS = 4, CARDS = 3 };
#define PAGE_ALIGNED __attribute__((aligned(PAGE)))

#define PORT(bits) \
	static inline void out##bits(u16 port, u##bits v) { __asm__ volatile("out %0, %1" ::"a"(v), "d"(port) : "memory"); } \
	static inline u##bits in##bits(u16 port) { \
		u##bits v; \
		__asm__ volatile("in %1, %0" : "=a"(v) : "d"(port) : "memory"); \
		return v; \
	}
PORT(8) PORT(16) PORT(32)

static inline volatile u32 *device(u32 address) { return (volatile u32 *)address; }

/* The kinds of work, as in console.go. */
enum { SCRIBBLE = 1, CHECK = 2, WRITE_DISKS = 4, CRASH = 8, POWER_OFF = 16, DEAF = 32, FLOOD = 64 };

/* shape.c: what build.go calls Shape. */
extern struct shape { u32 busy, cpus, cards, mtu, secret_from, secret_to; } shape;
void shape_read(const char *line);

/* main.c */
extern u32 stamp, lasting; /* the work that has come with the stamp */
void *allocate(u32 bytes);
u32 draw(void);
void fill(u32 *words, u32 count, u32 seed);
int holds(const u32 *words, u32 count, u32 seed);
void wrong(const char *what, u32 where);

/* machine.c */
extern volatile u32 tick_due;
void machine_start(void), machine_join(void), machine_power_off(void), halt(void);
void idle(void);
int console_read(void);
void print(const char *text);
void print_number(u32 n);

/* virtio.c: the legacy interface of "Virtual I/O Device 1.1", 2.6.2 and 4.1.4.8. */
enum { RING = 256, NEXT = 1, WRITABLE = 2, CONFIG = 20 };
struct buffer { u64 address; u32 length; u16 flags, next; };
struct queue {
	struct buffer buffers[RING];
	volatile struct { u16 flags, index, ring[RING]; } offered;
	volatile struct { u16 flags, index; struct { u32 id, length; } ring[RING]; } used PAGE_ALIGNED;
	u16 event, port, number, seen;
};
u16 virtio_open(u16 kind, u32 nth, u32 features, struct queue *queues, u32 count);
void virtio_offer(struct queue *q, u16 buffer);
void virtio_notify(struct queue *q);
void virtio_acknowledge(void);

/* pages.c */
void pages_start(u32 bottom, u32 top), pages_tick(u32 cpu), pages_scribble(u32 cpu), pages_check(u32 cpu);

/* cpus.c */
void cpus_start(void), cpus_work(u32 work);

/* registers.c */
void registers_start(u32 cpu), registers_check(u32 cpu), registers_change(u32 cpu);

/* clocks.c */
void clocks_start(u32 cpu), clocks_check(u32 cpu);

/* code.c */
void code_change(void), code_check(void);

/* disks.c */
void disks_start(void), disks_change(void), disks_check(void);

/* frames.c */
extern u32 heard, gap_heard, gap_stamp;
void frames_allocate(void), frames_start(void), frames_send(void), frames_receive(void);
