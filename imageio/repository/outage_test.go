package repository_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"fermata/imageio/scrub"
	"fermata/imageio/vfs"
)

// outageFS fails to open packs while down is set, like a client that its servers have evicted.
type outageFS struct {
	vfs.FS
	down atomic.Bool
}

func (o *outageFS) Open(name string) (vfs.File, error) {
	if o.down.Load() && strings.HasSuffix(name, packSuffix) {
		return nil, syscall.EIO
	}
	return o.FS.Open(name)
}

func TestCheck_ForgetsAnOutage(t *testing.T) {
	fsys := &outageFS{FS: newCrashFS(t, 1)}
	r := mustCreate(t, smallConfig(fsys))
	mustCheckpoint(t, r, 1, guestImages(1))
	for part, down := range []bool{true, false} {
		fsys.down.Store(down)
		report, err := scrub.Check(t.Context(), r, scrub.CheckOptions{ReadData: true, Part: part + 1, Parts: 7})
		succeed(t, err)
		known, err := r.KnownDamage(t.Context(), "web", 1)
		succeed(t, err)
		if len(report.Damage) > 0 != down || (known != nil && known.MayHavePassed()) != down {
			t.Errorf("outage %t: reported %v, recorded %v", down, report.Damage, known)
		}
	}
}
