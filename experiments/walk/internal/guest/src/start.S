/* The entry point, and the only way in which the guest takes interrupts: as the end of a halt. */

/* With bit 16 the header gives the addresses (Multiboot 0.6.96, 3.1.3). QEMU would copy an ELF file into memory at each
   reset, which rules out a rollback in place. */
#define MAGIC 0x1badb002
#define FLAGS 0x10002

	.section .header, "ax"
header:	.long MAGIC, FLAGS, -(MAGIC + FLAGS), header, header, 0, end, start

	.text
	.globl start, halt, on_timer, on_device
start:	lgdt gdt_pointer
	ljmp $8, $1f
1:	mov $stack, %esp
	push %ebx
	call run

/* The handlers return to the caller of halt, with interrupts off. */
halt:	sti
	hlt
	jmp halt
on_timer:
	movl $1, tick_due
on_device:
	add $12, %esp
	mov $0x20, %al
	out %al, $0xa0
	out %al, $0x20
	ret

	.data
gdt:	.quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff
gdt_pointer:
	.word 23
	.long gdt

	.bss
	.balign 16
	.skip 16384
stack:
