package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// servingFile is locked by a lab until it begins to end. So those who wait for that are gone before it is.
const servingFile = "serving"

// runWatched runs a lab for whose end OnEnd can wait.
func (l layout) runWatched(ctx context.Context, run func(context.Context) error) error {
	path := filepath.Join(l.dir, servingFile)
	_ = os.Remove(path) // those who have waited for an earlier lab may still have their locks
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("lock lab: %w", err)
	}
	unlock := func() { _ = f.Close() } // nothing is written
	defer unlock()
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock lab: %w", err)
	}
	defer context.AfterFunc(ctx, unlock)()
	return run(ctx)
}

// OnEnd calls ending when the lab that now runs in dir begins to end, or is killed. If none runs there, that is never.
// Nothing else interrupts the wait, so it is for a process that lives no longer than its lab.
func OnEnd(dir string, ending func()) {
	f, err := os.Open(filepath.Join(dir, servingFile))
	if err != nil {
		return
	}
	go func() {
		defer func() { _ = f.Close() }() // only read
		held := errors.Is(unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB), unix.EWOULDBLOCK)
		if held && unix.Flock(int(f.Fd()), unix.LOCK_SH) == nil {
			ending()
		}
	}()
}
