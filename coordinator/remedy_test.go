package coordinator_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/imageio/prune"
	"fermata/protocol/api"
)

func TestSweep_NamesTheRemedyForADamagedManifest(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	bad := c.taken("web", 2)[0]
	manifest := filepath.Join(l.repoDir(), "clusters", "web", fmt.Sprintf("%020d.outcome", bad.GetEpoch()))
	if err := os.Truncate(manifest, 20); err != nil {
		t.Fatal(err)
	}
	_, err := prune.Sweep(t.Context(), l.repo)
	if err == nil || !strings.Contains(err.Error(), "fermata checkpoints delete "+bad.GetId()) {
		t.Errorf("sweep: %v, want the command that deletes the checkpoint", err)
	}
	if _, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: bad.GetId()}); err != nil {
		t.Fatal(err)
	}
	l.awaitNoGarbage()
}
