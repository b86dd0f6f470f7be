package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/nodeagent"
)

const (
	// scratchPrefix is short, because the paths of sockets are limited.
	scratchPrefix = "doctor"
	// scratchMark is an empty file that distinguishes our directories from those of an administrator.
	scratchMark = ".fermata-doctor"
)

// scratchDir is a temporary directory that the next doctor removes if this one is killed. It is in use for as long
// as its mark is locked.
type scratchDir struct {
	path string
	mark *os.File
}

// newScratchDir creates a directory below parent.
func newScratchDir(parent string) (*scratchDir, error) {
	path, err := os.MkdirTemp(parent, scratchPrefix)
	if err != nil {
		return nil, err
	}
	// The mark gets its name when it is locked, or another doctor could take it for abandoned.
	mark, err := os.CreateTemp(path, "")
	if err != nil {
		return nil, errors.Join(err, os.Remove(path))
	}
	d := &scratchDir{path, mark}
	if err = d.lock(); err == nil {
		err = os.Rename(mark.Name(), filepath.Join(path, scratchMark))
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func (d *scratchDir) lock() error {
	return os.NewSyscallError("flock", unix.Flock(int(d.mark.Fd()), unix.LOCK_EX|unix.LOCK_NB))
}

// Close removes the directory. The mark goes last, so that the next doctor can finish the work.
func (d *scratchDir) Close() error {
	entries, err := os.ReadDir(d.path)
	for _, e := range entries {
		if e.Name() != scratchMark {
			err = errors.Join(err, os.RemoveAll(filepath.Join(d.path, e.Name())))
		}
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = os.RemoveAll(d.path)
	}
	return errors.Join(err, d.mark.Close())
}

// removeAbandoned removes the directories below parent that killed doctors have left behind.
func removeAbandoned(ctx context.Context, parent string) error {
	entries, _ := os.ReadDir(parent) // the trial reports an unusable directory
	var errs []error
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), scratchPrefix) {
			continue
		}
		d := takeOver(filepath.Join(parent, e.Name()))
		if d == nil {
			continue
		}
		if state := filepath.Join(d.path, "state"); Existing(state) == state {
			errs = append(errs, nodeagent.EndHelpers(ctx, state))
		}
		if err := d.Close(); err != nil {
			errs = append(errs, fmt.Errorf("remove the files of an earlier trial: %w", err))
		}
	}
	return errors.Join(errs...)
}

// takeOver returns the directory at path if a doctor of this user has abandoned it, and otherwise nil.
func takeOver(path string) *scratchDir {
	info, err := os.Lstat(path)
	if err != nil || info.Mode()&^fs.ModeSetgid != fs.ModeDir|0o700 {
		return nil
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || int(stat.Uid) != os.Geteuid() {
		return nil
	}
	mark, err := os.OpenFile(filepath.Join(path, scratchMark), os.O_RDWR, 0)
	if err != nil {
		return nil
	}
	d := &scratchDir{path, mark}
	if d.lock() != nil {
		_ = mark.Close() // nothing was written
		return nil
	}
	return d
}
