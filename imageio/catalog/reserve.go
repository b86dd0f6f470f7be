package catalog

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"syscall"

	"fermata/imageio/durable"
)

// reserveBytes is the size of the reserve: room for dozens of tombstones and for growing
// directories, even on a file system with large blocks.
const reserveBytes = 1 << 20

func (c *Catalog) reservePath() string { return filepath.Join(c.files.Path, reserveName) }

// KeepReserve creates the reserve unless it exists. The reserve is a file without meaning.
// It is removed when the file system is full, because deleting a checkpoint also needs some
// room. So do holds and damage records, which keep a prune from deleting the wrong data.
func (c *Catalog) KeepReserve(context.Context) error {
	if _, err := c.files.FS.Stat(c.reservePath()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	temp := c.reservePath() + durable.TempSuffix
	if err := c.files.FS.Remove(temp); err != nil && !errors.Is(err, fs.ErrNotExist) { // left by a killed process
		return fmt.Errorf("create the reserve: %w", err)
	}
	data := make([]byte, reserveBytes)
	_, _ = rand.Read(data) // never fails; random, because a file system may compress
	err := c.files.Write(temp, c.reservePath(), data)
	if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist) {
		return nil // another process is creating it
	}
	if err != nil {
		return fmt.Errorf("create the reserve: %w", err)
	}
	return nil
}

// UsingReserve calls a write without which no space can be freed. If the file system is full, it removes the reserve
// and tries again.
func (c *Catalog) UsingReserve(write func() error) error {
	err := write()
	if IsFull(err) && c.files.FS.Remove(c.reservePath()) == nil && c.files.FS.SyncDir(c.files.Path) == nil {
		return write()
	}
	return err
}

// IsFull reports whether err says that the file system is full or the disk quota used up.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }
