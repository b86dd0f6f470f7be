/* The entry point, and the only way in which the guest takes interrupts: as the end of a halt. */

/* With bit 16 the header gives the addresses (Multiboot 0.6.96, 3.1.3). QEMU would copy an ELF file into memory at each
   reset, which rules out a rollback in place. */
#define MAGIC 0x1badb002
#define FLAGS 0x10002
#define STACK 16384

	.section .header, "ax"
header:	.long MAGIC, FLAGS, -(MAGIC + FLAGS), header, header, 0, end, start

	.text
	.globl start, halt, on_timer, on_device, on_local, trampoline, trampoline_end
start:	lgdt gdt_pointer
	ljmp $8, $1f
1:	mov $stack, %esp
	push %ebx
	call run

/* Further processors begin in real mode, at a copy of this. Each draws a number, which gives it a stack. */
	.code16
trampoline:
	lgdtl %cs:(2f - trampoline)
	mov $0x11, %eax /* protected mode, with caches */
	mov %eax, %cr0
	ljmpl $8, $3f
2:	.word 23
	.long gdt
trampoline_end:
	.code32
3:	mov $16, %eax
	mov %eax, %ds
	mov %eax, %es
	mov %eax, %ss
	mov $1, %eax
	lock xadd %eax, joined
	inc %eax
	imul $-STACK, %eax, %esp
	add $stack, %esp
	push %eax
	call cpus_run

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
on_local:
	add $12, %esp
	movl $0, 0xfee000b0
	ret

	.data
gdt:	.quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff
gdt_pointer:
	.word 23
	.long gdt

	.bss
	.balign 16
	.skip 4 * STACK /* CPUS */
stack:
joined:	.skip 4
