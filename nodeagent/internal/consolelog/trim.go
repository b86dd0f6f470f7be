package consolelog

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// punchAlign is the unit in which file systems free space.
const punchAlign = 4096

// Trim replaces all but the last limit/2 bytes of a file by a hole, if the file occupies more than limit. So offsets
// stay valid, and a reader sees what it has missed.
func Trim(path string, limit int64) error {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); err != nil {
		return &os.PathError{Op: "lstat", Path: path, Err: err}
	}
	if st.Blocks*512 <= limit {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	end := (st.Size - limit/2) &^ (punchAlign - 1)
	if end <= 0 {
		return nil // the file system has preallocated blocks beyond the end of the file
	}
	err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, end)
	if errors.Is(err, unix.EOPNOTSUPP) {
		// QEMU continues at offset 0, because it opened the file for appending. So no offset reveals the gap.
		return errors.Join(Mark(f), f.Truncate(0))
	}
	if err != nil {
		return &os.PathError{Op: "fallocate", Path: path, Err: err}
	}
	return nil
}

// ReadKept reads output into b from the first byte at or after offset that was not trimmed. It
// returns the offset of that byte.
func ReadKept(f *os.File, b []byte, offset int64) (n int, at int64, err error) {
	for {
		at, err = nextKept(f, offset)
		if err != nil {
			return 0, offset, err
		}
		if n, err = f.ReadAt(b, at); n == 0 {
			return 0, at, err
		}
		// If the output was trimmed during the read, b may hold zeros instead.
		if now, err := nextKept(f, at); err == nil && now == at {
			return n, at, nil
		}
		offset = at
	}
}

// nextKept returns the offset of the first byte at or after offset that is not in a hole, or io.EOF
// if there is none.
func nextKept(f *os.File, offset int64) (int64, error) {
	at, err := unix.Seek(int(f.Fd()), offset, unix.SEEK_DATA)
	switch {
	case errors.Is(err, unix.ENXIO):
		return offset, io.EOF
	case errors.Is(err, unix.EINVAL): // a file system without holes
		return offset, nil
	}
	return at, err
}
