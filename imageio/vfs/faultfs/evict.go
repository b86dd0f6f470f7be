package faultfs

import (
	"errors"
	"fmt"
	"syscall"
)

// Evict is Unmount for a directory in which files are open. Their descriptors fail from then on, also if the
// directory is mounted again.
func (f *FS) Evict() error {
	close(f.closed)
	if err := syscall.Unmount(f.point, syscall.MNT_FORCE|syscall.MNT_DETACH); err != nil {
		return errors.Join(fmt.Errorf("unmount %s: %w", f.point, err), f.watcher.end())
	}
	f.server.Wait()
	return f.watcher.end()
}
