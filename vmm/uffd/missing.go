package uffd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"fermata/vmm/descriptor"
	"fermata/vmm/inject"
)

// A range that is registered with RegisterMissing also reports accesses to pages that do not exist. When the last
// descriptor is closed, the kernel answers them with zeros. So the process itself keeps a descriptor while data is
// missing: it then waits, whichever other holder dies.

// Plant is like Take, but the process keeps its descriptor until Uproot. Borrow duplicates it.
func Plant(ctx context.Context, p Process) (*FD, error) { return take(ctx, p, true) }

// Borrow duplicates the descriptor that Plant has left in a process. The error is ErrRevoked if there is none.
func Borrow(pid int) (_ *FD, err error) {
	u := &FD{pid: pid, process: -1, file: -1, wakeFD: -1, pagemap: -1}
	defer func() {
		if errors.Is(err, unix.ESRCH) {
			err = ErrGone
		}
		if err != nil {
			err = errors.Join(fmt.Errorf("borrow userfaultfd of process %d: %w", pid, err), u.closeFiles())
		}
	}()
	if u.process, err = unix.PidfdOpen(pid, 0); err != nil {
		return nil, err
	}
	number, err := planted(pid)
	if err != nil {
		return nil, err
	}
	if u.file, err = descriptor.Take(pid, number); err != nil {
		return nil, err
	}
	if err := u.openHelpers(); err != nil {
		return nil, err
	}
	return u, nil
}

// planted returns the number of the process's userfaultfd.
func planted(pid int) (int, error) {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) || err == nil && len(entries) == 0 { // a zombie has no descriptors
		return 0, ErrGone
	}
	if err != nil {
		return 0, err
	}
	for _, e := range entries {
		if link, _ := os.Readlink(filepath.Join(dir, e.Name())); link == linkOfDescriptor { // others may have been closed
			return strconv.Atoi(e.Name())
		}
	}
	return 0, ErrRevoked
}

// Uproot makes a process close the descriptor that Plant has left in it. It is idempotent.
//
// Preconditions: all pages that are still missing are pages of zeros.
func Uproot(ctx context.Context, pid int) error {
	number, err := planted(pid)
	if err == nil {
		err = inject.With(ctx, pid, func(t *inject.Thread) error {
			_, err := t.Syscall(unix.SYS_CLOSE, uintptr(number))
			return err
		})
	}
	if err == nil || errors.Is(err, ErrRevoked) || errors.Is(err, ErrGone) || errors.Is(err, inject.ErrGone) {
		return nil
	}
	return fmt.Errorf("close userfaultfd in process %d: %w", pid, err)
}

// Discard makes a process drop the pages of a range of its private memory.
func Discard(ctx context.Context, pid int, r Range) error {
	return inject.With(ctx, pid, func(t *inject.Thread) error {
		_, err := t.Syscall(unix.SYS_MADVISE, uintptr(r.Addr), uintptr(r.Len), unix.MADV_DONTNEED)
		return os.NewSyscallError("madvise", err)
	})
}

// RegisterMissing is like Register, but Serve also reports accesses to pages that do not exist.
//
// Only the process's own mapping faults. Reading its memory file returns zeros there, and reading /proc/PID/mem fails
// with EIO.
func (u *FD) RegisterMissing(r Range) error {
	const mode = modeRegisterMissing | modeRegisterWP
	return u.do("register", r, func(file int, r Range) error { return registerAs(file, r, mode) })
}

// Fill creates the pages from addr on with the content of data, write-protected. It leaves pages alone that exist, and
// wakes no thread. pageBytes is the size of the range's pages.
func (u *FD) Fill(addr uint64, data []byte, pageBytes int) error {
	return u.do("fill", Range{addr, uint64(len(data))}, func(file int, _ Range) error {
		return fill(file, addr, data, pageBytes, modeCopyDontWake|modeCopyWP)
	})
}

func fill(file int, addr uint64, data []byte, pageBytes int, mode uint64) error {
	for len(data) > 0 {
		n, err := copyBytes(file, addr, data, mode)
		switch {
		case n > 0: // also with EAGAIN, if it has stopped at a page that exists
		case errors.Is(err, unix.EEXIST):
			n = pageBytes
		default:
			return err
		}
		addr, data = addr+uint64(n), data[n:]
	}
	return nil
}

// Wake lets the threads that wait in the range try again.
func (u *FD) Wake(r Range) error { return u.do("wake", r, wake) }

// ExposedPresent is like Exposed for private memory that is registered with RegisterMissing. It leaves out pages that
// do not exist, because nothing can write to them unnoticed.
func (u *FD) ExposedPresent(r Range, found func(addr uint64)) error {
	return u.exposed(r, func(e descriptor.PageEntry) bool { return e.Protected() || !e.Exists() }, found)
}

// FileFiller creates pages in a file on tmpfs. Unlike with write(2), a process that maps the file sees each page either
// complete or missing.
//
// Concurrency: Fill may be called from several goroutines.
type FileFiller struct {
	fd     *FD
	mapped []byte
}

// NewFileFiller returns a FileFiller for the first size bytes of a file. The caller may close the file.
func NewFileFiller(f *os.File, size int) (_ *FileFiller, err error) {
	w := &FileFiller{}
	if w.fd, err = New(); err != nil {
		return nil, err
	}
	err = descriptor.With(f, func(fd int) (err error) {
		w.mapped, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		return os.NewSyscallError("mmap", err)
	})
	if err != nil {
		return nil, errors.Join(err, w.fd.Close())
	}
	all := Range{addressOf(w.mapped), uint64(size)}
	err = w.fd.do("register", all, func(file int, r Range) error { return registerAs(file, r, modeRegisterMissing) })
	if err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// Fill creates the pages from off on with the content of data. It leaves pages alone that exist.
func (w *FileFiller) Fill(off int64, data []byte) error {
	part := w.mapped[off:][:len(data)]
	return w.fd.do("fill", Range{addressOf(part), uint64(len(part))}, func(file int, r Range) error {
		if err := fill(file, r.Addr, data, smallPage, modeCopyDontWake); err != nil {
			return err
		}
		return unix.Madvise(part, unix.MADV_DONTNEED) // the pages stay in the file, but do not count as ours
	})
}

// Close waits for calls of Fill. Later ones fail.
func (w *FileFiller) Close() error { return errors.Join(w.fd.Close(), unix.Munmap(w.mapped)) }
