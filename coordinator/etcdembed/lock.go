package etcdembed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
)

// lockPatience lets a lock go that outlives its holder for a moment. A child has all the descriptors of its parent
// from fork(2) until execve(2), and with them its locks, also those of etcd.
const lockPatience = 3 * time.Second

// lockDir locks the directory for this process. Closing the file releases the lock, as does
// the end of the process. etcd has its own lock, but would wait for it.
func lockDir(ctx context.Context, dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, lockPatience, errors.New("another process uses it"))
	defer cancel()
	if err := wait.Until(ctx, 20*time.Millisecond, func() (bool, error) {
		if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
			return true, err
		}
		return false, nil
	}); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", dir, err), f.Close())
	}
	return f, nil
}
