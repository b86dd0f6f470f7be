package nodeagent

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/internal/machinetest"
	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/nodeagenttest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// planeApart replaces the node's data plane, which runs inside the test process, by a separate
// process.
func (b *rig) planeApart() (pid int) {
	b.t.Helper()
	exe, err := os.Executable()
	if err != nil {
		b.t.Fatal(err)
	}
	client := dataplane.NewClient(dataplane.Config{
		Dir: b.t.TempDir(), Command: []string{exe, "data-plane"}, Log: os.Stderr, Logger: hclog.NewNullLogger(),
		Settings: dataplane.Settings{Node: "n1", Listen: nodeagenttest.FreeAddress(b.t), Plaintext: true, LogLevel: "off"},
	})
	if err := client.Connect(b.t.Context()); err != nil {
		b.t.Fatal(err)
	}
	pid = client.PID()
	b.t.Cleanup(func() {
		_ = syscall.Kill(pid, syscall.SIGCONT) // a test may have stopped it
		if err := client.End(context.Background()); err != nil {
			b.t.Error(err)
		}
	})
	b.agent.wire.Plane = client
	if err := b.agent.wire.JoinCluster(b.cluster, 1); err != nil {
		b.t.Fatal(err)
	}
	return pid
}

// stop stops a child of the test process and returns when all its threads have stopped.
func stop(pid int) error {
	return errors.Join(syscall.Kill(pid, syscall.SIGSTOP), unix.Waitid(unix.P_PID, pid, nil, unix.WSTOPPED|unix.WNOWAIT, nil))
}

// TestPlane_StoppedInACutKeepsNoGuestStopped stops the data plane during a cut. The round fails,
// but no guest is paused for longer than the pause budget.
func TestPlane_StoppedInACutKeepsNoGuestStopped(t *testing.T) {
	const budget = time.Second
	for _, cut := range []api.Cut{api.Cut_CUT_COLOURED, api.Cut_CUT_BARRIER} {
		t.Run(cut.String(), func(t *testing.T) {
			b := newRig(t, 2)
			pid := b.planeApart()
			for i := range b.machines {
				b.answering(i, false)
			}
			var epoch uint64
			machinetest.Promptly(t, 2*budget, "resuming the guests", func() time.Duration {
				epoch += 2
				b.machines[0].onSave = func(context.Context) error { return stop(pid) }
				_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{
					Round: b.round(epoch), Nodes: []string{"n1"}, PauseBudgetMs: uint64(budget.Milliseconds()), Cut: cut,
				})
				if err != nil {
					t.Fatal(err)
				}
				begun := time.Now()
				if _, err := b.agent.CutRound(t.Context(), &api.CutRoundRequest{Round: b.round(epoch)}); err == nil {
					t.Error("the cut succeeded without a data plane")
				}
				b.allRun()
				took := time.Since(begun)
				if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
					t.Fatal(err)
				}
				b.finish(epoch, false)
				b.machines[0].onSave = nil
				b.checkpoint(epoch + 1)
				return took
			})
		})
	}
}

// TestPlane_StoppedKeepsNoHeartbeatWaiting checks that a node whose data plane is stopped can renew
// its lease in time, however many clusters it has.
func TestPlane_StoppedKeepsNoHeartbeatWaiting(t *testing.T) {
	machinetest.Promptly(t, registerBudget, "Status", func() time.Duration { return statusWithoutPlane(t) })
}

// statusWithoutPlane returns how long a new node takes for its first status after its data plane was stopped.
func statusWithoutPlane(t *testing.T) time.Duration {
	b := newRig(t, 1)
	pid := b.planeApart()
	for _, name := range []string{"c2", "c3", "c4"} {
		if _, err := b.agent.host.Fence(t.Context(), name, b.fence); err != nil {
			t.Fatal(err)
		}
	}
	if err := stop(pid); err != nil {
		t.Fatal(err)
	}
	begun := time.Now()
	if _, err := b.agent.Status(t.Context()); err != nil {
		t.Fatal(err)
	}
	took := time.Since(begun)
	if b.status(0) != vmm.StatusRunning {
		t.Error("the guest is not running while the data plane is stopped")
	}
	return took
}

// failingPlane is a data plane that refuses its first cluster.
type failingPlane struct {
	*dataplane.Client
	refused bool
}

func (p *failingPlane) ContinueCluster(name string, since, epoch uint64) error {
	if !p.refused {
		p.refused = true
		return errors.New("refused by the test")
	}
	return p.Client.ContinueCluster(name, since, epoch)
}

// TestPlane_GuestsAreJoinedToItsSuccessor kills the data plane. The agent must start another one and
// join the guests to it, even if that does not succeed at once.
func TestPlane_GuestsAreJoinedToItsSuccessor(t *testing.T) {
	b := newRig(t, 1)
	pid := b.planeApart()
	w := b.agent.wire
	w.Process = w.Plane.(*dataplane.Client)
	w.Plane = &failingPlane{Client: w.Process}
	b.checkpoint(2) // not earlier: its worker still reads w.Plane after the round has finished
	ctx, cancel := context.WithCancel(t.Context())
	var keeper sync.WaitGroup
	keeper.Go(func() { w.Keep(ctx) })
	defer keeper.Wait()
	defer cancel()
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	b.await("the cluster on the new data plane", func() bool {
		clusters, err := w.Process.Clusters()
		return err == nil && len(clusters) == 1
	})
	// The guests have the colour of the last round, not that of the start of their incarnation.
	if s, err := w.Plane.ClusterStats("c"); err != nil || s.Epoch != 2 {
		t.Errorf("epoch in the new data plane: %d, %v, want 2", s.Epoch, err)
	}
}

// A data plane that has just replaced another knows nothing of the cut, and may not even have the cluster yet.
func TestPlane_ReplacedInARoundAbortsIt(t *testing.T) {
	for _, order := range []string{"prepare replace rejoin cut", "prepare replace cut", "replace prepare"} {
		t.Run(order, func(t *testing.T) {
			b := newRig(t, 1)
			pid := b.planeApart()
			client := b.agent.wire.Plane.(*dataplane.Client)
			b.agent.wire.Plane = unwatchedPlane{client}
			var err error
			for step := range strings.FieldsSeq(order) {
				if err != nil {
					t.Fatal(err)
				}
				switch step {
				case "prepare":
					req := &api.PrepareRoundRequest{Round: b.round(2), Nodes: []string{"n1"}, PauseBudgetMs: 60_000}
					_, err = b.agent.PrepareRound(t.Context(), req)
				case "replace":
					if err = syscall.Kill(pid, syscall.SIGKILL); err == nil {
						<-client.Lost()
						err = client.Connect(t.Context())
					}
				case "rejoin":
					err = b.agent.wire.JoinCluster(b.cluster, 2)
				case "cut":
					_, err = b.agent.CutRound(t.Context(), &api.CutRoundRequest{Round: b.round(2)})
				}
			}
			if fault.ClassOf(err) != fault.Aborted || !strings.Contains(err.Error(), "data plane has died") {
				t.Errorf("the round has ended with %v (%s), want an abort that names the cause", err, fault.ClassOf(err))
			}
			b.allRun()
			b.finish(2, false)
		})
	}
}

// unwatchedPlane has all markers at once, as the only node of a round has. So no call is under way when it dies.
type unwatchedPlane struct{ *dataplane.Client }

func (unwatchedPlane) WaitMarkers(context.Context, string, uint64) error { return nil }
