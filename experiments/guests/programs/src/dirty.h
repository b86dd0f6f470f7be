/* Declarations that the files of dirty share: the pattern of pages and disk records. */
#ifndef FERMATA_DIRTY_H
#define FERMATA_DIRTY_H

#include "line.h"

#include <stdbool.h>
#include <stdint.h>

#define PAGE_BYTES 4096

/* page is the content of a page of memory or of a record on a disk: its number, how often it
 * has been written, a checksum of both, and words derived from that checksum. A reader can
 * therefore check every bit. Neither compression nor deduplication makes such a page much
 * smaller. */
struct page {
	uint64_t magic;
	uint64_t number;	/* from 0 */
	uint64_t generation;	/* times it was rewritten */
	uint64_t sum;
	uint64_t words[PAGE_BYTES / 8 - 4];
};

/* fault is what is wrong with a page. */
enum fault {
	FAULT_NONE,
	FAULT_STALE,	/* whole, of an earlier generation */
	FAULT_EARLY,	/* whole, of a later one */
	FAULT_MISPLACED,/* whole, another page's */
	FAULT_TORN	/* a mixture of several writes, or damaged */
};

extern const char *const fault_names[];

/* pattern.c */

/* page_write fills *p with the content for this number and generation. */
void page_write(struct page *p, uint64_t number, uint64_t generation);

/* page_check compares every bit of *p with the content for this number and generation. */
enum fault page_check(const struct page *p, uint64_t number, uint64_t generation);

/* records.c */

/* records writes numbered records to a device in a cycle. Each is durable before the next is
 * written, and each slot is checked before it is overwritten. */
struct records {
	int fd;
	uint64_t slots;		/* pages of the device in use */
	_Atomic uint64_t written;	/* records, all durable */
	_Atomic uint64_t bad;	/* slots that did not hold what was written last */
};

/* records_open takes device, or at most its first MAX_RECORDS pages. Exits the
 * program when it cannot. */
void records_open(struct records *r, const char *device);

/* records_step writes one record. */
void records_step(struct records *r);

#endif
