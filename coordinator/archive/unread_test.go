package archive

import (
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/prune"
	"fermata/imageio/vfs/crashfs"
	"fermata/protocol/fault"
)

// TestReadErrors_GiveNoCheckpointUp: one server of the file system is down, so some files keep failing with EIO.
func TestReadErrors_GiveNoCheckpointUp(t *testing.T) {
	ctx, fsys := t.Context(), crashfs.New(1)
	r := repositoryWith(t, fsys, []byte{1}, []byte{2})
	a := &Archive{repo: r, log: hclog.NewNullLogger()}
	fail := func(suffix string) {
		fsys.Inject(func(op crashfs.Op) error {
			if op.Kind == "read" && strings.HasSuffix(op.Name, suffix) {
				return syscall.EIO
			}
			return nil
		})
	}

	fail("2.outcome")
	if _, err := a.Finished(ctx, "web", []string{"a"}, func(uint64) bool { return true }); err == nil {
		t.Error("guests that have powered off are taken from an older checkpoint")
	}

	fail(".outcome")
	list, err := a.List(ctx, "web")
	check(t, err)
	_, allLost := a.NewestOrLost(ctx, "web")
	if said := list.GetCheckpoints()[0].GetDamage(); !strings.Contains(said, "may be intact") || allLost {
		t.Errorf("checkpoints that cannot be read count as lost: %s", said)
	}

	fail(".pack")
	_, err = a.Verify(ctx, "web", 1, nil)
	check(t, err)
	if _, err := a.Unsuspected(ctx, "web", 1); fault.ClassOf(err) != fault.Unavailable {
		t.Errorf("a restart gets %v of class %s, want %s", err, fault.ClassOf(err), fault.Unavailable)
	}
	report, err := prune.Expire(ctx, r, prune.Options{Retention: prune.Retention{Last: 1}})
	if err != nil || report.Deleted > 0 {
		t.Errorf("retention has deleted %d checkpoints (%v), want none", report.Deleted, err)
	}
}
