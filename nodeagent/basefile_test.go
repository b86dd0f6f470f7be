package nodeagent

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// TestPrepare_RefusesAReplacedBaseImage checks that the guest keeps running and no checkpoint is
// taken, because it could not be restarted.
func TestPrepare_RefusesAReplacedBaseImage(t *testing.T) {
	b := newRig(t, 1)
	base := filepath.Join(t.TempDir(), "base.img")
	replace := func(content string) {
		t.Helper()
		if err := os.WriteFile(base+".new", []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(base+".new", base); err != nil {
			t.Fatal(err)
		}
	}
	replace("the bytes that the guest was made upon")
	g := b.cluster.Guests()[0]
	g.Spec.Disks = []*api.DiskSpec{{Name: "root", Path: base, Format: "raw", ReadOnly: true}}
	b.checkpoint(2)
	b.machines[0].onStop = func(context.Context) error {
		t.Error("the guest was paused although its base image was replaced")
		return nil
	}
	replace("other bytes, and as many of them as be4")
	_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: b.round(3), Nodes: []string{"n1"}, PauseBudgetMs: 1000})
	if fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), base) {
		t.Errorf("prepare: %v, want class mismatch naming %s", err, base)
	}
	b.finish(3, false)
	b.machines[0].onStop = nil
	replace("the bytes that the guest was made upon")
	b.checkpoint(4)
}
