package coordinator_test

import (
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

func TestCheckpoint_IsNotDurableBeforeItsManifestExists(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	var absent atomic.Int64 // the last time at which it was seen not to exist
	l.disk.Break(func(bool) error {
		now := time.Now().UnixNano()
		found, err := filepath.Glob(filepath.Join(l.repoDir(), "clusters", "web", "*.outcome"))
		if len(found) == 0 {
			absent.Store(now)
		}
		return err
	})
	done := c.mustCheckpoint("web")
	without := time.Duration(absent.Load() - done.GetCreatedUnixNs())
	if durable := time.Duration(done.GetDurableUs()) * time.Microsecond; without <= 0 || durable < without {
		t.Errorf("it is called durable after %s, and had no manifest after %s", durable, without)
	}
	if done.GetCommitUs() == 0 {
		t.Error("the commit has taken no time")
	}
}
