// Package guest builds the guest of the walk, and talks to it.
//
// The guest is a small program without an operating system, so it boots at once and costs little. It keeps changing
// its pages, disk blocks, code and vector registers, knows what each must contain, watches its clocks, and exchanges a
// chain of frames with its neighbours. It also remembers the last stamp that it was given, which tells the instant that
// it continues.
package guest

import (
	"context"
	"embed"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

//go:embed src
var sources embed.FS

const compile = `cc -m32 -march=i686 -O2 -Wall -Wextra -ffreestanding -fno-pic -fno-stack-protector \
	-fcf-protection=none -fno-tree-loop-distribute-patterns \
	-mgeneral-regs-only -c *.c *.S && ld -m elf_i386 -z noexecstack -T layout.ld -o "$0" *.o`

// Build compiles the guest, and writes its kernel to an absolute path.
func Build(ctx context.Context, path string) (err error) {
	dir, err := os.MkdirTemp("", "fermata-guest-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := os.CopyFS(dir, sources); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", compile, path)
	cmd.Dir = filepath.Join(dir, "src")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the guest: %w\n%s", err, out)
	}
	return nil
}

// MAC returns the address of a card, counted from 0. From it, a guest learns that it is number index, from 1, in a ring
// of count.
func MAC(card, index, count int) string {
	return fmt.Sprintf("52:54:00:%02x:%02x:%02x", card, count, index)
}

// Shape says what a guest has, and how hard it works. The zero value is a gentle one with one processor and one card.
type Shape struct {
	Busy     bool // it changes some 800 pages a second all over a working set, and sends 600 frames through each card
	CPUs     int  // up to 4
	Cards    int  // up to 3
	MTU      int  // a quarter of its frames are large, up to this size; 0: all are small
	Excluded bool // it keeps Secret in the range that the constants name, and bears zeros there
}

// The excluded memory covers one chunk of 2 MiB, and a part of each neighbour.
const (
	ExcludedStart = 8<<20 - 3<<12
	ExcludedBytes = 2<<20 + 8<<12
)

// CommandLine returns the kernel's command line, which src/shape.c reads.
func (s Shape) CommandLine() string {
	busy, end := 0, ExcludedStart
	if s.Busy {
		busy = 1
	}
	if s.Excluded {
		end += ExcludedBytes
	}
	return fmt.Sprint(busy, s.CPUs, s.Cards, s.MTU, ExcludedStart, end)
}

// Secret returns bytes that a guest has nowhere but in its excluded memory.
func Secret() (secret []byte) {
	const seed = 0x5ec2e7ab // as in src/pages.c
	for i := range uint32(8) {
		secret = binary.LittleEndian.AppendUint32(secret, (i+1)*seed)
	}
	return secret
}
