package coordinator_test

import (
	"syscall"
	"testing"

	"fermata/imageio/catalog"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
)

// TestRestart_VerifiesAgainAfterReadErrors: a verification during an outage must not keep a cluster down.
func TestRestart_VerifiesAgainAfterReadErrors(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	taken := c.taken("web", 1)[0]
	found := []catalog.Damage{{Object: "a pack", Reason: "read: " + syscall.EIO.Error(), Guests: []string{"a"}}}
	e := manifest.Round{Cluster: "web", Epoch: taken.GetEpoch()}
	if err := l.repo.RecordDamage(t.Context(), e, found, true); err != nil {
		t.Fatal(err)
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	if known, err := l.repo.KnownDamage(t.Context(), e.Cluster, e.Epoch); known != nil || err != nil {
		t.Errorf("still recorded: %v, %v", known, err)
	}
}
