package trials

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"fermata/protocol/failpoint"
	"fermata/protocol/wait/waittest"
)

// TestCheckpoint_BesideACompaction compacts the packs that the round of a final checkpoint is about to reuse.
func TestCheckpoint_BesideACompaction(t *testing.T) {
	r := newFinishingRig(t)
	r.checkpoint()
	r.checkpoint()

	// Both nodes wait, because the claim of one would protect the packs of the other.
	held := map[string]string{"n1": filepath.Join(r.Dir, "held1"), "n2": filepath.Join(r.Dir, "held2")}
	for node, file := range held {
		r.arm(node, fmt.Sprintf("%s=hold(%s)@1", failpoint.AgentBeforePersist, file))
	}
	var taken struct {
		ID    string
		Final bool
	}
	during := make(chan error, 1)
	go func() {
		during <- r.Command(r.Context(), r.Output(), &taken, "checkpoint", r.cluster, "--then", "stop", "-o", "json")
	}()
	for _, file := range held {
		waittest.Until(r, stepBudget, "the round", func() bool { _, err := os.Stat(file); return err == nil })
	}
	r.must(nil, "repo", "prune", "--keep-last", "1", "--compact-below", "1")
	for _, file := range held {
		r.check(os.Remove(file))
	}
	r.check(<-during)
	if taken.ID != r.cluster+"@4" || !taken.Final {
		t.Errorf("took %+v, want a final checkpoint from the round that the compaction has met", taken)
	}

	r.must(nil, "repo", "check", "--read-data")
	r.must(nil, "restart", r.cluster)
	r.wantOff("")
}

// TestCheckpoint_IsNotCommittedOnAPackThatIsGone removes the packs of a round after its nodes have checked them.
func TestCheckpoint_IsNotCommittedOnAPackThatIsGone(t *testing.T) {
	r := newFinishingRig(t)
	held := filepath.Join(r.Dir, "held")
	r.arm("n1", fmt.Sprintf("%s=hold(%s)@1", failpoint.AgentAfterPersist, held))
	during := make(chan error, 1)
	go func() { during <- r.Command(r.Context(), r.Output(), nil, "checkpoint", r.cluster) }()
	waittest.Until(r, stepBudget, "the round", func() bool { _, err := os.Stat(held); return err == nil })
	packs, err := filepath.Glob(filepath.Join(r.Dir, "repository/packs/*/*.pack"))
	if r.check(err); len(packs) == 0 {
		t.Fatal("the round has no packs")
	}
	for _, file := range append(packs, held) {
		r.check(os.Remove(file))
	}
	r.check(<-during)
	r.must(nil, "repo", "check", "--read-data")
}
