package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
	"fermata/vmm/inject"
)

// monitorFD is the listener of a QEMU's monitor. Each read of it as a file fails.
const monitorFD = 3

// HideFile leaves this host something else than a file at path. Open descriptors stay usable.
func (h *Host) HideFile(ctx context.Context, path string) (Undo, error) {
	show := func() error { return run(h.command(context.WithoutCancel(ctx), "umount", "-n", "--lazy", path)) }
	return show, run(h.command(ctx, "mount", "-n", "--bind", os.DevNull, path))
}

// Evict makes a QEMU's descriptors of some files fail, as those of a file system that has evicted its client. Undo
// repairs the ones that QEMU has not closed by then. Both do nothing to a process that has ended.
func Evict(ctx context.Context, pid int, paths []string) (Undo, error) {
	target := func(fd uintptr) string {
		path, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd)) // it may have been closed
		return path
	}
	spares := map[uintptr]uintptr{} // by the descriptor that they were
	undo := func() error {
		return inQEMU(context.WithoutCancel(ctx), pid, func(t *inject.Thread) (err error) {
			for fd, spare := range spares {
				if target(fd) == target(monitorFD) {
					_, err = t.Syscall(unix.SYS_DUP3, spare, fd, unix.O_CLOEXEC)
				}
				if _, failure := t.Syscall(unix.SYS_CLOSE, spare); err != nil || failure != nil {
					return errors.Join(err, failure)
				}
			}
			return nil
		})
	}
	return undo, inQEMU(ctx, pid, func(t *inject.Thread) error {
		open, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is valid
		var struck []uintptr
		for _, link := range open {
			if fd, _ := strconv.Atoi(filepath.Base(link)); slices.Contains(paths, target(uintptr(fd))) {
				struck = append(struck, uintptr(fd))
			}
		}
		for _, fd := range struck {
			spare, err := t.Syscall(unix.SYS_FCNTL, fd, unix.F_DUPFD_CLOEXEC, 0)
			if err != nil {
				return err
			}
			spares[fd] = spare
			if _, err := t.Syscall(unix.SYS_DUP3, monitorFD, fd, unix.O_CLOEXEC); err != nil {
				return err
			}
		}
		return nil
	})
}

// inQEMU calls do once with a thread of a process, unless that ends. The agent may be tracing it for a moment.
func inQEMU(ctx context.Context, pid int, do func(*inject.Thread) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var called, ended bool
	_ = wait.Until(ctx, 20*time.Millisecond, func() (bool, error) { // err says why it gives up
		err = inject.With(ctx, pid, func(t *inject.Thread) error { called = true; return do(t) })
		_, gone := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, monitorFD))
		ended = gone != nil
		return called || ended, nil
	})
	if ended {
		return nil
	}
	return err
}
