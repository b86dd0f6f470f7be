# The guest of "fermata bench": a raw multiboot image, so that its bytes depend only on this source.
#
# It takes commands from the serial port. Each is a hexadecimal number in lower case, and a capital letter:
#
#   M  the number of MiB to rewrite
#   S  the seed of its data
#   P  the address of the peer's card, with its first byte lowest
#   G  the MTU of a card with offloads: long frames become TCP packets, to be segmented; lost ones are forgotten
#   W  work: rewrite the memory from end to end, again and again
#   T  transmit: send long frames to the peer, as fast as that acknowledges them
#   R  rest
#   Q  print the number, the MiB written and the bytes received so far
#
# After the boot it prints as for Q with the number 0. It has no clock, because that would stop with the guest.
# No two pages that it writes are equal, and none can be compressed. It never touches the payload of a frame.

	.set	PML4,    0x200000
	.set	PDPT,    0x201000
	.set	IDT,     0x202000
	.set	RXQ,     0x204000	# receive queue, 3 pages
	.set	TXQ,     0x208000	# transmit queue, 3 pages
	.set	STATE,   0x20c000
	.set	STACK,   0x210000	# grows down
	.set	OUT,     0x210000	# the buffer of all frames that are sent
	.set	IN,      0x220000	# and of all that are received
	.set	ZEROED,  0x230000	# end of the above
	.set	PDS,     0x400000	# page directories
	.set	WORK,    0x800000	# the memory that is rewritten
	.set	GIB,     257		# that are mapped

	.set	RX_SEEN,  STATE + 0	# used entries taken
	.set	TX_GIVEN, STATE + 4	# frames sent
	.set	PENDING,  STATE + 8	# bytes of payload that are not acknowledged

	# Legacy virtio (virtio 1.1, sections 2.6.2 and 4.1.4.8).
	.set	QSIZE,   256		# entries of a virtqueue; QEMU's default
	.set	AVAIL,   4096		# offset in a queue: flags, idx, ring
	.set	USED,    8192		# likewise
	.set	HEADER,  10		# bytes before a frame in its buffer
	.set	MTU,     32000
	.set	LONG,    HEADER + 14 + MTU
	.set	TCP_IP,  40		# bytes of both headers
	.set	SHORT,   HEADER + 60	# an acknowledgement
	.set	WINDOW,  96		# long frames in flight: 3 MB, like TCP
	.set	BATCH,   4		# long frames for each acknowledgement

	.set	COM1,    0x3f8
	.set	MAGIC,   0x1badb002
	.set	FLAGS,   0x00010002	# load addresses are given here; the size of memory is wanted

	.code32
	.text
image:
	.long	MAGIC, FLAGS, -(MAGIC + FLAGS)
	.long	image, image, image_end, image_end, start

	.globl	start
start:
	cli
	cld
	movl	8(%ebx), %ebx		# KiB from 1 MiB to the first hole
	addl	$1024, %ebx
	shrl	$11, %ebx		# pages of 2 MiB below that hole
	movl	$PML4, %edi
	xorl	%eax, %eax
	movl	$(ZEROED - PML4) / 4, %ecx
	rep stosl

	# Map the memory below the hole, and right after it that from 4 GiB on.
	movl	$PDPT + 3, PML4
1:	movl	%ecx, %eax
	shll	$12, %eax
	addl	$PDS + 3, %eax		# present, writable
	movl	%eax, PDPT(,%ecx,8)
	incl	%ecx
	cmpl	$GIB, %ecx
	jb	1b
	xorl	%ecx, %ecx
2:	movl	%ecx, %eax
	cmpl	%ebx, %ecx
	jb	3f
	subl	%ebx, %eax
	addl	$2048, %eax
3:	movl	$1 << 21, %edx
	mull	%edx
	orl	$0xe3, %eax		# present, writable, accessed, dirty, 2 MiB
	movl	%eax, PDS(,%ecx,8)
	movl	%edx, PDS + 4(,%ecx,8)
	incl	%ecx
	cmpl	$GIB * 512, %ecx
	jb	2b

	movl	$PML4, %eax
	movl	%eax, %cr3
	movl	$0x20, %eax		# PAE
	movl	%eax, %cr4
	movl	$0xc0000080, %ecx	# EFER
	rdmsr
	orl	$0x100, %eax		# long mode
	wrmsr
	movl	%cr0, %eax
	andl	$~0x60000000, %eax	# caches
	orl	$0x80000000, %eax	# paging
	movl	%eax, %cr0
	lgdt	gdtr
	ljmp	$8, $main

# These registers keep their meaning:
#
#   r8   MiB written        r12  MiB to rewrite
#   r9   bytes received     r13  the next of them
#   r10  number so far      r14  latest of the commands W, T and R
#   r11  latest data        r15  long frames that may be sent
#   rbp  base port of the card
	.code64
main:
	movl	$16, %eax
	movl	%eax, %ss
	movl	%eax, %ds
	movl	%eax, %es
	movl	$STACK, %esp
	.irp	r, r8d, r9d, r10d, r11d, r12d, r13d, r14d
	xorl	%\r, %\r
	.endr
	movl	$WINDOW, %r15d
	call	nic_init
	call	interrupts_init
	call	report
again:
	call	serial_poll
	cmpb	$'W', %r14b
	je	work
	call	nic_poll
	cmpb	$'T', %r14b
	jne	1f
	movl	%r15d, %ecx
	xorl	%r15d, %r15d
	movl	$LONG, %esi
	call	nic_send
1:	sti				# takes effect after the next instruction, so no interrupt is missed
	hlt
	cli
	jmp	again

# work writes one MiB from a linear congruential generator with a period of 2^64 (Knuth's MMIX).
work:
	movq	%r13, %rdi
	shlq	$20, %rdi
	addq	$WORK, %rdi
	leaq	1 << 20(%rdi), %rcx
	movabsq	$6364136223846793005, %rax
	movabsq	$1442695040888963407, %rdx
1:	.irp	at, 0, 8, 16, 24, 32, 40, 48, 56
	imulq	%rax, %r11
	addq	%rdx, %r11
	movq	%r11, \at(%rdi)
	.endr
	addq	$64, %rdi
	cmpq	%rcx, %rdi
	jb	1b
	incq	%r8
	incq	%r13
	cmpq	%r12, %r13
	jb	again
	xorl	%r13d, %r13d
	jmp	again

# serial_poll obeys all characters that have come.
serial_poll:
	movw	$COM1 + 5, %dx
	inb	%dx, %al
	testb	$1, %al
	jnz	1f
	ret
1:	movw	$COM1, %dx
	inb	%dx, %al
	cmpb	$'a', %al
	jb	2f
	subb	$'a' - 10, %al
	jmp	3f
2:	cmpb	$'9', %al
	ja	4f
3:	andl	$15, %eax
	shlq	$4, %r10
	orq	%rax, %r10
	jmp	serial_poll
4:	call	obey
	xorl	%r10d, %r10d
	jmp	serial_poll

# obey carries out the command in al.
obey:
	cmpb	$'Q', %al
	je	report
	cmpb	$'M', %al
	jne	1f
	movq	%r10, %r12
	ret
1:	cmpb	$'S', %al
	jne	2f
	movq	%r10, %r11
	ret
2:	cmpb	$'P', %al
	jne	3f
	movl	%r10d, OUT + HEADER
	shrq	$32, %r10
	movw	%r10w, OUT + HEADER + 4
	ret
3:	cmpb	$'G', %al
	je	segment
	movb	%al, %r14b
	ret

# segment asks the card to cut long frames down to the MTU in r10 (virtio 1.1, section 5.1.6.2).
segment:
	movl	$(14 + TCP_IP) << 16 | 0x0101, OUT	# needs a checksum, TCP over IPv4, length of the headers
	subl	$TCP_IP, %r10d
	movw	%r10w, OUT + 4
	movl	$16 << 16 | 14 + 20, OUT + 6		# where the checksum begins, and where it goes
	movl	$tcp_headers, %esi
	movl	$OUT + HEADER + 12, %edi
	movl	$2 + TCP_IP, %ecx
	rep movsb
	movl	$WINDOW, %r15d
	ret

report:
	movq	%r10, %rbx
	call	put_number
	movq	%r8, %rbx
	call	put_number
	movq	%r9, %rbx
	call	put_number
	movb	$'\n', %al

# put writes the character in al to the serial port.
put:
	pushq	%rax
	movw	$COM1 + 5, %dx
1:	inb	%dx, %al
	testb	$0x20, %al		# room for a character
	jz	1b
	popq	%rax
	movw	$COM1, %dx
	outb	%al, %dx
	ret

# put_number writes a blank, and rbx without leading zeros.
put_number:
	movb	$' ', %al
	call	put
	movq	%rbx, %rcx
	orq	$1, %rcx
	bsrq	%rcx, %rcx
	andl	$~3, %ecx
1:	movq	%rbx, %rax
	shrq	%cl, %rax
	andl	$15, %eax
	movb	digits(%rax), %al
	call	put
	subl	$4, %ecx
	jns	1b
	ret

	.macro	put_port port, value
	movw	$\port, %dx
	movb	$\value, %al
	outb	%al, %dx
	.endm

# interrupts_init lets the serial port and the card end a hlt. Exceptions have no gate, so they reset the guest.
interrupts_init:
	movl	$IDT + 0x20 * 16, %edi
1:	movl	$interrupt, %eax
	movw	%ax, (%rdi)
	movl	$0x8e000008, 2(%rdi)	# interrupt gate, code segment
	shrl	$16, %eax
	movw	%ax, 6(%rdi)
	addl	$16, %edi
	cmpl	$IDT + 0x30 * 16, %edi
	jb	1b
	lidt	idtr
	put_port 0x20, 0x11		# both 8259s, with the vectors 0x20 to 0x2f
	put_port 0x21, 0x20
	put_port 0x21, 4
	put_port 0x21, 1
	put_port 0xa0, 0x11
	put_port 0xa1, 0x28
	put_port 0xa1, 2
	put_port 0xa1, 1
	put_port 0x21, 0xea		# the timer, the second 8259 and the serial port
	put_port 0xa1, 0xf3		# lines 10 and 11, to which SeaBIOS routes PCI
	put_port (COM1+3), 3		# 8 bits, no parity
	put_port (COM1+4), 0x0b		# DTR, RTS, OUT2
	put_port (COM1+1), 1		# interrupt for input
	ret

interrupt:
	pushq	%rax
	pushq	%rdx
	leal	19(%rbp), %edx		# reading the card's status lowers its line
	inb	%dx, %al
	put_port 0xa0, 0x20
	put_port 0x20, 0x20
	popq	%rdx
	popq	%rax
	iretq

# nic_init starts the first transitional virtio-net card on bus 0. Without one, the guest never reports.
nic_init:
	movl	$0x80000000 - 0x800, %esi
1:	addl	$0x800, %esi		# configuration space of the next slot
	movl	%esi, %eax
	call	pci_read
	cmpl	$0x10001af4, %eax
	jne	1b
	leal	4(%rsi), %eax
	call	pci_read
	orl	$7, %eax		# ports, memory, bus master
	outl	%eax, %dx
	leal	0x10(%rsi), %eax
	call	pci_read
	andl	$~3, %eax
	movl	%eax, %ebp

	leal	18(%rbp), %edx
	.irp	status, 0, 1, 3		# reset, seen, has a driver
	movb	$\status, %al
	outb	%al, %dx
	.endr
	movl	%ebp, %edx
	inl	%dx, %eax
	andl	$1 << 5 | 1 << 27 | 0x883, %eax	# the features MAC and ANY_LAYOUT; CSUM and TSO4 in both directions
	leal	4(%rbp), %edx
	outl	%eax, %dx
	leal	20(%rbp), %edx		# its address is the source of all frames
	movl	$OUT + HEADER + 6, %edi
2:	inb	%dx, %al
	stosb
	incl	%edx
	cmpl	$OUT + HEADER + 12, %edi
	jb	2b
	movw	$0xb588, (%rdi)		# the type for experiments

	xorl	%ecx, %ecx		# entry i of each ring is always descriptor i
3:	movl	%ecx, %edi
	shll	$4, %edi
	movl	$IN, RXQ(%rdi)
	movl	$LONG, RXQ + 8(%rdi)
	movl	$2, RXQ + 12(%rdi)	# the device writes
	movl	$OUT, TXQ(%rdi)
	movw	%cx, RXQ + AVAIL + 4(,%rcx,2)
	movw	%cx, TXQ + AVAIL + 4(,%rcx,2)
	incl	%ecx
	cmpl	$QSIZE, %ecx
	jb	3b
	movw	%cx, RXQ + AVAIL + 2
	movw	$1, TXQ + AVAIL		# no interrupts
	xorl	%eax, %eax
	movl	$RXQ >> 12, %ecx
	call	nic_queue
	movl	$1, %eax
	movl	$TXQ >> 12, %ecx
	call	nic_queue
	leal	18(%rbp), %edx
	movb	$7, %al			# the driver is ready
	outb	%al, %dx
	xorl	%eax, %eax
	jmp	nic_notify

# nic_queue sets queue eax up at page ecx.
nic_queue:
	leal	14(%rbp), %edx
	outw	%ax, %dx
	movl	%ecx, %eax
	leal	8(%rbp), %edx
	outl	%eax, %dx
	ret

# pci_read reads the register whose address is in eax, and leaves its port in dx.
pci_read:
	movw	$0xcf8, %dx
	outl	%eax, %dx
	movw	$0xcfc, %dx
	inl	%dx, %eax
	ret

# nic_poll counts the frames that have come, and acknowledges the long ones, whole or in segments.
nic_poll:
	movl	RX_SEEN, %ecx
	cmpw	%cx, RXQ + USED + 2
	jne	1f
	ret
1:	incl	RX_SEEN
	andl	$QSIZE - 1, %ecx
	movl	RXQ + USED + 8(,%rcx,8), %ebx
	incw	RXQ + AVAIL + 2		# the buffer goes back
	mfence
	testb	$1, RXQ + USED		# the device wants no notice
	jnz	2f
	xorl	%eax, %eax
	call	nic_notify
2:	cmpl	$SHORT, %ebx
	ja	3f
	addl	$BATCH, %r15d
	jmp	nic_poll
3:	subl	$HEADER + 14, %ebx
	addq	%rbx, %r9
	subl	$TCP_IP, %ebx
	addl	%ebx, PENDING
	cmpl	$BATCH * (MTU - TCP_IP), PENDING
	jb	nic_poll
	subl	$BATCH * (MTU - TCP_IP), PENDING
	movl	$1, %ecx
	movl	$SHORT, %esi
	call	nic_send
	jmp	nic_poll

# nic_send sends ecx frames of esi bytes. The window keeps the queue from overflowing.
nic_send:
	testl	%ecx, %ecx
	jnz	1f
	ret
1:	movzbl	TX_GIVEN, %edi
	shll	$4, %edi
	movl	%esi, TXQ + 8(%rdi)
	incl	TX_GIVEN
	loop	1b
	movl	TX_GIVEN, %eax
	movw	%ax, TXQ + AVAIL + 2
	movl	$1, %eax

# nic_notify tells the card of new entries in queue eax.
nic_notify:
	leal	16(%rbp), %edx
	outw	%ax, %dx
	ret

	.macro	big_endian words:vararg
	.irp	word, \words
	.byte	(\word) >> 8, (\word) & 0xff
	.endr
	.endm

	.set	ADDRESSES,  0xc000 + 0x0201 + 0xc000 + 0x0202	# the sum of 192.0.2.1 and 192.0.2.2 (RFC 1071)
	.set	IP_SUM,     0xffff - (0x4500 + MTU + 0x4000 + 0x4006 + ADDRESSES) % 0xffff
	.set	PSEUDO_SUM, (ADDRESSES + 6 + MTU - 20) % 0xffff
tcp_headers:
	big_endian 0x0800
	big_endian 0x4500, MTU, 0, 0x4000, 0x4006, IP_SUM, 0xc000, 0x0201, 0xc000, 0x0202
	big_endian 9, 9, 0, 0, 0, 0, 0x5010, 0xffff, PSEUDO_SUM, 0
digits:
	.ascii	"0123456789abcdef"
	.balign	8, 0
gdt:
	.quad	0, 0x00af9b000000ffff, 0x00cf93000000ffff	# none, 64-bit code, data
gdtr:
	.word	23
	.long	gdt
idtr:
	.word	0x30 * 16 - 1
	.quad	IDT
image_end:
