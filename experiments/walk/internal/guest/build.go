// Package guest builds the guest of the walk, and talks to it.
//
// The guest is a small program without an operating system, so it boots at once and costs little. It keeps changing
// its pages, disk blocks and code, knows what each must contain, and exchanges a chain of frames with its neighbours.
// It also remembers the last stamp that it was given, which tells the instant that it continues.
package guest

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

//go:embed src
var sources embed.FS

const compile = `cc -m32 -march=i686 -O2 -Wall -Wextra -ffreestanding -fno-pic -fno-stack-protector \
	-fcf-protection=none -mgeneral-regs-only -c *.c *.S && ld -m elf_i386 -z noexecstack -T layout.ld -o "$0" *.o`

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

// MAC returns the address from which a guest learns that it is number index, from 1, in a ring of count.
func MAC(index, count int) string { return fmt.Sprintf("52:54:00:00:%02x:%02x", count, index) }
