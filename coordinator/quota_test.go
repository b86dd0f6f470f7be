package coordinator_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"fermata/coordinator"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestQuota_CountsAsFullAndLetsOperatorsDelete(t *testing.T) {
	const free = "fermata_repository_free_bytes"
	l, clock := newTimedRig(t, "n1")
	registry := prometheus.NewRegistry()
	l.change = func(cfg *coordinator.Config) { cfg.Metrics = registry }
	c := l.ready(0)
	c.running("web", "a")
	first := c.mustCheckpoint("web")
	l.await("the repository is measured", func() bool { return metric(registry, free) > 0 })

	l.disk.OverQuota.Store(true)
	l.touch("web", "a", 7)
	_, err := c.checkpoint("web")
	wantFault(t, err, fault.NoSpace, "quota")
	if got := metric(registry, free); got != 0 {
		t.Errorf("%v bytes are free after a refusal", got)
	}
	l.nothingAside()
	if _, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: first.GetId()}); err != nil {
		t.Fatal(err)
	}
	l.await("all packs are gone", func() bool {
		packs, err := filepath.Glob(filepath.Join(l.repoDir(), "packs", "*", "*"))
		return err == nil && len(packs) == 0
	})

	l.disk.OverQuota.Store(false)
	l.await("all tombstones are whole", func() bool {
		clock.Advance(time.Minute)
		files, err := filepath.Glob(filepath.Join(l.repoDir(), "clusters", "web", "*"))
		return err == nil && len(files) == 2 && !slices.ContainsFunc(files, func(path string) bool {
			info, err := os.Stat(path)
			return err != nil || info.Size() < 50
		})
	})
	if c.mustCheckpoint("web"); !(metric(registry, free) > 0) {
		t.Error("the repository still counts as full")
	}
}
