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

func TestPrepare_DoesWithoutABaseImageOnlyAtTheLastChance(t *testing.T) {
	b := newRig(t, 1, func(c *Config) { c.AllowedPaths = []string{filepath.Dir(c.StateDir)} })
	base := b.cluster.Guests()[0].Spec.Disks[0].Path
	b.checkpoint(2)
	b.need(os.Rename(base, base+".moved"))
	if got := b.checkpoint(3).GetGuests()[0].GetFiles()[0].GetPath(); got != base+".moved" {
		t.Errorf("the checkpoint has the base image at %s", got)
	}
	b.need(os.Remove(base + ".moved"))
	req := &api.PrepareRoundRequest{Round: b.round(4), Nodes: []string{"n1"}, PauseBudgetMs: 60_000}
	if _, err := b.agent.PrepareRound(t.Context(), req); err == nil || !strings.Contains(err.Error(), base) {
		t.Errorf("an ordinary round: %v, want a refusal that names %s", err, base)
	}
	b.finish(4, false)
	req.Round, req.LastChance = b.round(5), true
	_, err := b.agent.PrepareRound(t.Context(), req)
	b.need(err)
	_, err = b.agent.CutRound(t.Context(), &api.CutRoundRequest{Round: req.Round})
	b.need(err)
	image, err := b.persist(5)
	if b.need(err); !strings.Contains(image.GetReports()[0].GetRestartNeeds(), base) {
		t.Errorf("the report does not say what a restart needs: %v", image.GetReports())
	}
}
