package consolelog

import (
	"context"
	"os"

	"golang.org/x/sys/unix"
)

// Watch announces writes to a log until ctx ends. It announces none if the user has no inotify instance left, so the
// caller must poll, too.
func Watch(ctx context.Context, path string) <-chan struct{} {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil
	}
	_, _ = unix.InotifyAddWatch(fd, path, unix.IN_MODIFY) // or no event comes
	events, written := os.NewFile(uintptr(fd), "inotify"), make(chan struct{}, 1)
	context.AfterFunc(ctx, func() { _ = events.Close() })
	go func() {
		for buf := make([]byte, 4096); ; {
			if _, err := events.Read(buf); err != nil {
				return
			}
			select {
			case written <- struct{}{}:
			case <-ctx.Done():
			}
		}
	}()
	return written
}
