package nodeagent

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Only the preparation of a snapshot shows that a disk must be copied instead.
func TestRounds_RefuseADiskThatCannotBeCopiedInTime(t *testing.T) {
	b := newRig(t, 1, func(c *Config) { c.CaptureBytes, c.Repository.WriteBytesPerSecond = 16*mib, 32*mib })
	b.machines[0].noSnapshots = true
	data := make([]byte, 64*mib) // the repository needs two seconds for it
	_, err := rand.Read(data)
	overlay := filepath.Join(b.machines[0].dir, "disk-data.qcow2")
	if err := errors.Join(err, os.WriteFile(overlay, data, 0o600)); err != nil {
		t.Fatal(err)
	}
	_, err = b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{
		Round: b.round(2), Nodes: []string{"n1"}, PauseBudgetMs: 100,
	})
	if fault.ClassOf(err) != fault.Invalid || !strings.Contains(err.Error(), "within its pause budget") {
		t.Errorf("prepare: %v, want a refusal", err)
	}
	b.finish(2, false)
}
