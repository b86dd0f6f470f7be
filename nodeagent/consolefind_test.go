package nodeagent

import (
	"context"
	"os"
	"testing"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
)

// printedRig returns a node whose only guest has printed a text, and prints no more.
func printedRig(t *testing.T, job *api.Job, text string) *rig {
	b := newRig(t, 1)
	b.cluster.Guests()[0].Spec.Job = job
	b.noError(b.machines[0].Stop(t.Context()))
	b.noError(os.WriteFile(b.machines[0].ConsolePath(), []byte(text), 0o600))
	return b
}

// consoleOf reads the console of an incarnation, from its fifth byte on.
func (b *rig) consoleOf(epoch uint64, follow bool) (text string, err error) {
	req := &api.ConsoleRequest{Cluster: "c", Guest: "g1", Epoch: epoch, Offset: 4, Follow: follow}
	err = b.agent.ReadConsole(b.t.Context(), req, func(c *api.ConsoleChunk) error {
		if text += string(c.GetData()); c.GetEpoch() != epoch {
			b.t.Errorf("a chunk is of epoch %d, want %d", c.GetEpoch(), epoch)
		}
		return nil
	})
	return text, err
}

func (b *rig) wantConsole(when string, follow bool, want string) {
	b.t.Helper()
	if text, err := b.consoleOf(1, follow); err != nil || text != want {
		b.t.Errorf("%s: %q and %v, want %q", when, text, err, want)
	}
	if text, err := b.consoleOf(2, follow); fault.ClassOf(err) != fault.NotFound {
		b.t.Errorf("%s: another incarnation has %q and %v", when, text, err)
	}
}

func TestConsole_OfAJobOutlastsItsGuestUntilTheAttemptEnds(t *testing.T) {
	b := printedRig(t, &api.Job{Uid: 1000, Id: "7", Attempt: 5}, "one\ntwo\n")
	b.wantConsole("while it runs", false, "two\n")
	g := b.cluster.Guests()[0]
	g.Unwatch()
	b.cluster.SetAside(g)
	b.wantConsole("while it is being destroyed", false, "two\n")
	b.noError(b.agent.keeper.Destroy(t.Context(), &api.DestroyGuestsRequest{Fence: b.fence, Cluster: "c"}))
	b.wantConsole("afterwards", true, "two\n")

	ctx, cancel := context.WithCancel(t.Context())
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		b.agent.watchJobs(ctx) // this node has no such attempt
	}()
	defer func() { cancel(); <-watched }()
	waittest.Until(t, time.Minute, "the console is gone", func() bool {
		_, err := b.consoleOf(1, false)
		return fault.ClassOf(err) == fault.NotFound
	})
}

func TestConsole_OfOtherClustersEndsWithTheGuest(t *testing.T) {
	b := printedRig(t, nil, "one\ntwo\n")
	b.noError(b.agent.keeper.Destroy(t.Context(), &api.DestroyGuestsRequest{Fence: b.fence, Cluster: "c"}))
	if text, err := b.consoleOf(1, false); fault.ClassOf(err) != fault.NotFound {
		t.Errorf("the console has %q and %v", text, err)
	}
}
