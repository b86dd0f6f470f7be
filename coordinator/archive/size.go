package archive

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/packstore"
	"fermata/protocol/wait"
)

// Size is how much the repository holds.
type Size struct {
	Packs int
	Bytes int64
}

// Size asks for the length of every pack.
func (a *Archive) Size(ctx context.Context) (size Size, err error) {
	packs := a.storage(ctx).Packs
	files, err := packs.List(ctx)
	if err != nil {
		return Size{}, err
	}
	for _, f := range files {
		n, err := packs.SizeOf(f)
		if errors.Is(err, fs.ErrNotExist) { // renamed or removed since
			continue
		}
		if err != nil {
			return Size{}, err
		}
		if size.Bytes += n; f.State == packstore.Final {
			size.Packs++
		}
	}
	return size, nil
}

// Space describes the file system of the repository.
type Space struct{ FreeBytes, TotalBytes uint64 }

// WatchSpace reports the space again and again, with a pause in between, until ctx ends. It reports nil if the
// repository is gone, or its file system fails or hangs.
func (a *Archive) WatchSpace(ctx context.Context, pause time.Duration, report func(*Space)) {
	for rest := time.Duration(0); wait.For(ctx, rest) == nil; rest = pause {
		answer := make(chan *Space, 1)
		go func() { answer <- a.space(ctx) }() // statfs(2) cannot be cancelled, so nobody waits for its end
		late := time.NewTimer(glanceBudget)
		for waits := true; waits; {
			select {
			case space := <-answer:
				report(space)
				waits = false
			case <-late.C:
				report(nil)
			case <-ctx.Done():
				waits = false
			}
		}
		late.Stop()
	}
}

func (a *Archive) space(ctx context.Context) *Space {
	var st unix.Statfs_t
	// If the file system is not mounted, statfs(2) describes the one below it.
	if _, err := a.storage(ctx).Created(); err != nil || unix.Statfs(a.dir, &st) != nil {
		return nil
	}
	return &Space{FreeBytes: st.Bavail * uint64(st.Frsize), TotalBytes: st.Blocks * uint64(st.Frsize)}
}
