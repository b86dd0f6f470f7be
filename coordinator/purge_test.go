package coordinator_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/coordinator"
)

func TestKeeper_WarnsBeforeAPurge(t *testing.T) {
	const day = 24 * time.Hour
	l, clock := newTimedRig(t, "n1")
	l.change = func(cfg *coordinator.Config) { cfg.PurgeAge = 30 * day }
	c := l.ready(0)
	begun := clock.Now()
	l.await("a warning", func() bool {
		clock.Advance(day)
		return len(c.events("purge-near")) > 0
	})
	if text := c.events("purge-near")[0].GetText(); clock.Since(begun) < 22*day || !strings.Contains(text, "30 days") {
		t.Errorf("after %s: %s", clock.Since(begun), text)
	}
}

func TestKeeper_RenewsOldFilesAndTellsTheNodes(t *testing.T) {
	const day = 24 * time.Hour
	l, clock := newTimedRig(t, "n1")
	l.change = func(cfg *coordinator.Config) { cfg.PurgeAge, cfg.UpkeepCallsPerSecond = 30*day, 100_000 }
	c := l.ready(0)
	c.running("web", "a")
	c.mustCheckpoint("web")
	l.await("the node knows the age", func() bool { return l.agents["n1"].MaxPackAge() == 15*day })
	files, _ := filepath.Glob(filepath.Join(l.repoDir(), "*", "*", "*"))
	files = slices.DeleteFunc(files, func(path string) bool { return strings.HasSuffix(path, ".claim") }) // not needed
	files = append(files, filepath.Join(l.repoDir(), "fermata-repository"), filepath.Join(l.repoDir(), "owner"))
	then := clock.Now().Add(-19 * day)
	for _, path := range files {
		if err := os.Chtimes(path, then, then); err != nil {
			t.Fatal(err)
		}
	}
	l.await("all files are renewed", func() bool {
		clock.Advance(time.Hour)
		return !slices.ContainsFunc(files, func(path string) bool {
			info, err := os.Stat(path)
			return err != nil || info.ModTime().Equal(then)
		})
	})
	c.mustCheckpoint("web")
}
