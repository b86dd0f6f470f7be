package source

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
)

// headBytes is how much of a file says what it is.
const headBytes = 512

// stamped is the file of an image that has no digest of its own.
type stamped struct {
	*os.File
	stamp string // changes whenever the file does, and is the same on all nodes
}

func headOf(f *os.File) ([]byte, error) {
	head := make([]byte, headBytes)
	if _, err := f.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return head, nil
}

func stamp(f *os.File, head []byte) (_ stamped, size int64, _ error) {
	var st unix.Stat_t
	err := unix.Fstat(int(f.Fd()), &st)
	sum := sha256.Sum256(fmt.Append(nil, head, st.Ino, st.Size, st.Mtim, st.Ctim))
	return stamped{f, fmt.Sprintf("%x", sum)}, st.Size, err
}

// Identity implements Image. It spares each task of a job from reading the whole file.
func (s stamped) Identity() string { return s.stamp }

// StopSignal implements Image.
func (stamped) StopSignal(context.Context) (string, error) { return "", nil }

var errChanged = fault.New(fault.Busy, "it has changed while it was read")

func (s stamped) unchanged() error {
	head, err := headOf(s.File)
	if err != nil {
		return err
	}
	now, _, err := stamp(s.File, head)
	if err == nil && now.stamp != s.stamp {
		return errChanged
	}
	return err
}

// SIFPath returns the file of an image whose identity is not that of its content: a SIF, or a Squashfs.
func SIFPath(image Image) (path string, is bool) {
	switch s := image.(type) {
	case *sifImage:
		return s.Name(), true
	case *sqshImage:
		return s.Name(), true
	}
	return "", false
}
