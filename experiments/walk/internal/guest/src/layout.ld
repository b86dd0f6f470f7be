/* Code has pages of its own, because TCG is slow to write to a page that it has translated. */
OUTPUT_FORMAT(binary)
SECTIONS {
	. = 1M;
	.text : { *(.header) *(.text*) *(.rodata*) }
	.data ALIGN(4K) : { *(.data*) }
	.bss : { *(.bss*) }
	end = .;
	/DISCARD/ : { *(.note*) *(.eh_frame) *(.comment) }
}
ASSERT(end <= 2M, "the program reaches into the pages that it checks")
