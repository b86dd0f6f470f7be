#!/bin/sh
# Assembles guest.S into the file $1. guest.bin is committed, so that a build needs no assembler.
set -eu
as --64 -o "$1.o" guest.S
ld -m elf_x86_64 -Ttext 0x100000 --oformat binary -e start -o "$1" "$1.o"
rm "$1.o"
chmod -x "$1"
