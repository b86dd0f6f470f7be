package durable

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"fermata/imageio/vfs"
)

// maxRenewed is more than any file has that Renew is meant for.
const maxRenewed = 16 << 20

// Renew replaces a file that was written before a time with a new one of the same contents, and reports whether it
// has. temp is a name in the same directory, which nobody else uses. A missing file is no error.
//
// If somebody changes or removes the file at the very moment of the replacement, that change is undone.
func (d *Dir) Renew(temp, path string, before time.Time) (bool, error) {
	switch info, err := d.FS.Stat(path); {
	case errors.Is(err, fs.ErrNotExist), err == nil && !info.Modified.Before(before):
		return false, nil
	case err != nil:
		return false, err
	}
	switch err := d.copyOver(temp, path); {
	case err == nil:
		return true, d.FS.SyncName(path)
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	default:
		return false, fmt.Errorf("renew %s: %w", path, err)
	}
}

// copyOver returns fs.ErrNotExist if the file has changed meanwhile.
func (d *Dir) copyOver(temp, path string) error {
	data, err := vfs.ReadFile(d.FS, path, maxRenewed)
	if err != nil {
		return err
	}
	if err := vfs.WriteFile(d.FS, temp, data); err != nil {
		return err
	}
	now, err := vfs.ReadFile(d.FS, path, maxRenewed)
	if err == nil && !bytes.Equal(now, data) {
		err = fs.ErrNotExist
	}
	if err == nil {
		err = d.FS.Rename(temp, path)
	}
	if err != nil {
		_ = d.FS.Remove(temp) // the first error is the cause
	}
	return err
}
