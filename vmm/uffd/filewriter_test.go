package uffd

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
)

func TestFileWriter_WritesLikeAFile(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	const size = 16 * smallPage
	fd, err := unix.MemfdCreate("memory", unix.MFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(fd), "memory")
	defer func() { _ = f.Close() }()
	if err := f.Truncate(size); err != nil {
		t.Fatal(err)
	}
	w, err := NewFileWriter(f, size)
	if err != nil {
		t.Fatal(err)
	}
	random, want := rand.NewChaCha8([32]byte{}), make([]byte, size)
	for _, part := range []struct{ off, n int }{
		{2 * smallPage, smallPage},
		{0, 5 * smallPage}, // around a page that exists
		{8*smallPage + 1, smallPage},
		{12 * smallPage, 100},
		{15 * smallPage, smallPage},
	} {
		p := want[part.off:][:part.n]
		_, _ = random.Read(p) // never fails
		if n, err := w.WriteAt(p, int64(part.off)); err != nil || n != len(p) {
			t.Errorf("wrote %d of %d bytes at %d: %v", n, len(p), part.off, err)
		}
	}
	got := make([]byte, size)
	_, err = f.ReadAt(got, 0)
	if err := errors.Join(err, w.Close()); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file differs from what was written, or: %v", err)
	}
}
