// Package mounttest gives a test a file system of its own, such as a small one that it can fill. It needs root.
package mounttest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
)

// Mount creates dir, and mounts a file system that needs no device on it until the test ends. kind is tmpfs or
// hugetlbfs, and options are those of mount(8).
func Mount(t testing.TB, kind, dir, options string) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount(kind, dir, kind, 0, options); err != nil {
		t.Fatalf("mount %s on %s: %v", kind, dir, err)
	}
	t.Cleanup(func() {
		if err := Unmount(dir); err != nil {
			t.Error(err)
		}
	})
}

// Unmount unmounts dir. It waits while the file system is busy, because a child of this process has copies of all
// open files between fork and exec. After a minute, it detaches the file system and returns an error.
func Unmount(dir string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_ = wait.Until(ctx, 10*time.Millisecond, func() (bool, error) { // err says more
		err = unix.Unmount(dir, 0)
		return !errors.Is(err, unix.EBUSY), nil
	})
	if err != nil {
		return errors.Join(fmt.Errorf("unmount %s: %w", dir, err), unix.Unmount(dir, unix.MNT_DETACH))
	}
	return nil
}
