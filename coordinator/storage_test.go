package coordinator_test

import (
	"context"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/coordinatortest"
	"fermata/imageio/repository"
	"fermata/internal/machinetest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// hang makes the repository's file system hang until heal is called or the test ends. asked
// receives a value for each operation that hangs.
func (l *rig) hang() (asked chan struct{}, heal func()) {
	gone := make(chan struct{})
	asked = make(chan struct{}, 1000)
	l.disk.Break(func(bool) error {
		select {
		case asked <- struct{}{}:
		default:
		}
		<-gone
		return nil
	})
	heal = sync.OnceFunc(func() {
		l.disk.Break(nil)
		close(gone)
	})
	l.t.Cleanup(heal)
	return asked, heal
}

// readOnly makes the repository's file system refuse all writes with errno until heal is
// called.
func (l *rig) readOnly(errno syscall.Errno) (heal func()) {
	l.disk.Break(func(writes bool) error {
		if writes {
			return errno
		}
		return nil
	})
	return func() { l.disk.Break(nil) }
}

// nothingAside waits until all rounds that were set aside are settled.
func (l *rig) nothingAside() {
	l.t.Helper()
	l.await("what was set aside is settled", func() bool {
		ops, err := l.store.Unsettled(l.t.Context())
		return err == nil && len(ops) == 0
	})
}

// TestStorage_RefusesWritesInARound makes the repository read-only or full in each step of
// a round that writes. The round must end, the cluster must be free at once, and the abort
// must be recorded when the repository is writable again.
func TestStorage_RefusesWritesInARound(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EROFS, syscall.ENOSPC} {
		for _, at := range []string{"persist", "commit"} {
			t.Run(strings.ReplaceAll(errno.Error(), " ", "-")+"/"+at, func(t *testing.T) {
				l := newRig(t, "n1", "n2")
				c := l.ready(0)
				c.running("web", "a", "b")
				before := c.mustCheckpoint("web")
				l.touch("web", "a", 7)
				heal := func() {}
				turn := func(_ context.Context, work func() error) error {
					if at == "persist" {
						heal = l.readOnly(errno)
						return work()
					}
					err := work()
					heal = l.readOnly(errno)
					return err
				}
				if at == "persist" {
					l.agents["n1"].Inject(coordinatortest.Persist, turn)
				} else {
					// The other node has persisted its image already, so only the commit is
					// left.
					first := make(chan struct{})
					l.agents["n2"].Inject(coordinatortest.Persist, func(_ context.Context, work func() error) error {
						defer close(first)
						return work()
					})
					l.agents["n1"].Inject(coordinatortest.Persist, func(ctx context.Context, work func() error) error {
						<-first
						return turn(ctx, work)
					})
				}
				_, err := c.checkpoint("web")
				if errno == syscall.ENOSPC && at == "persist" {
					wantFault(t, err, fault.NoSpace, "the repository is full (free now: ", "fermata repo prune")
				}
				if class := fault.ClassOf(err); class == fault.None || class == fault.Unknown {
					t.Errorf("checkpoint: %v (%v), want an aborted round", err, class)
				}
				epoch := l.lastEpoch("web")
				for name, a := range l.agents {
					if committed, reported := a.Outcome("web", epoch); committed || !reported {
						t.Errorf("%s got an outcome: %v, committed: %v; want an abort", name, reported, committed)
					}
				}
				// The next checkpoint must fail with the reason before it pauses a guest.
				cuts := l.agents["n1"].Calls(coordinatortest.Cut)
				_, err = c.checkpoint("web")
				wantFault(t, err, fault.ClassOf(errno), "repository", errno.Error())
				if l.agents["n1"].Calls(coordinatortest.Cut) != cuts {
					t.Error("guests were cut for a checkpoint that cannot be stored")
				}
				// Operations that only read the repository must work.
				if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
					t.Errorf("rollback: %v", err)
				}
				if _, err := c.stopCluster("web"); err != nil {
					t.Errorf("stop: %v", err)
				}
				heal()
				l.nothingAside()
				l.awaitOutcome("web", epoch, repository.OutcomeAborted)
				if _, err := c.restart(&api.RestartRequest{Cluster: "web"}); err != nil {
					t.Errorf("restart: %v", err)
				}
				c.mustCheckpoint("web")
				if got := l.committed("web"); len(got) != 2 || got[0] != before.GetEpoch() {
					t.Errorf("epochs %v are committed, want 2 with the earlier one first", got)
				}
			})
		}
	}
}

// TestStorage_AbortIsRecordedByASuccessor stops the coordinator while the repository is
// read-only. The successor must record the abort.
func TestStorage_AbortIsRecordedByASuccessor(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	heal := l.readOnly(syscall.EROFS)
	if _, err := c.checkpoint("web"); err == nil {
		t.Fatal("a checkpoint in a read-only repository succeeded")
	}
	epoch := l.lastEpoch("web")
	second := l.start(1)
	c.stop()
	if _, err := second.stopCluster("web"); err != nil {
		t.Errorf("stop: %v", err)
	}
	heal()
	l.nothingAside()
	l.awaitOutcome("web", epoch, repository.OutcomeAborted)
}

// TestStorage_HangsInTheCommit cancels a checkpoint whose commit hangs. The cluster must be
// free at once. When the repository answers again, either the commit or the abort is
// recorded first. That outcome must stand, and the nodes must get it.
func TestStorage_HangsInTheCommit(t *testing.T) {
	for _, tc := range []struct {
		name  string
		lands bool
		want  repository.Outcome
	}{
		{"the commit lands first", true, repository.OutcomeCommitted},
		{"the abort lands first", false, repository.OutcomeAborted},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			l.timeouts = quick()
			c := l.ready(0)
			c.running("web", "a", "b")
			at, hangs, landed := make(chan struct{}), make(chan struct{}), make(chan error, 1)
			goOn := sync.OnceFunc(func() { close(hangs) })
			t.Cleanup(goOn)
			l.disk.OnOutcome(func(link func() error) error {
				close(at)
				<-hangs
				err := link()
				landed <- err
				return err
			})
			ctx, cancel := context.WithCancel(t.Context())
			go func() {
				<-at
				cancel()
			}()
			heal := func() {}
			if _, err := c.checkpointCtx(ctx, "web"); err == nil {
				t.Fatal("the cancelled checkpoint succeeded")
			}
			if tc.lands {
				_, heal = l.hang()
			}
			l.await("the cluster is free", func() bool {
				ops, err := l.store.Operations(t.Context())
				return err == nil && len(ops) == 0
			})
			epoch := l.lastEpoch("web")
			if tc.lands {
				goOn()
				if err := <-landed; err != nil {
					t.Fatal(err)
				}
				heal()
			}
			l.nothingAside()
			goOn()
			if !tc.lands {
				if err := <-landed; err == nil {
					t.Error("the commit was recorded after the abort")
				}
			}
			l.awaitOutcome("web", epoch, tc.want)
			for name, a := range l.agents {
				committed, reported := a.Outcome("web", epoch)
				if !reported || committed != (tc.want == repository.OutcomeCommitted) {
					t.Errorf("%s got an outcome: %v, committed: %v; want %v", name, reported, committed, tc.want)
				}
			}
			c.mustCheckpoint("web")
		})
	}
}

// TestStorage_HangDoesNotKeepTheLead stops a leader while the repository hangs. It must
// end, and another coordinator must lead.
func TestStorage_HangDoesNotKeepTheLead(t *testing.T) {
	t.Parallel()
	machinetest.Promptly(t, 5*time.Second, "the coordinator's end", func() time.Duration { return endDuringHang(t) })
}

func endDuringHang(t *testing.T) time.Duration {
	l := newLoneRig(t, "n1", "n2")
	first := l.ready(0)
	first.running("web", "g1", "g2")
	second := l.start(1)
	at, hangs := make(chan struct{}), make(chan struct{})
	t.Cleanup(func() { close(hangs) })
	l.disk.OnOutcome(func(link func() error) error { close(at); <-hangs; return link() })
	go func() { _, _ = first.checkpoint("web") }()
	<-at
	begun := time.Now()
	first.stop()
	took := time.Since(begun)
	l.await("the next leader stops the cluster", func() bool {
		_, err := second.stopCluster("web")
		return err == nil
	})
	return took
}

// TestStorage_HangDoesNotKeepFromLeadingAgain deposes the only coordinator while the
// repository hangs. It must lead again and serve.
func TestStorage_HangDoesNotKeepFromLeadingAgain(t *testing.T) {
	l := newRig(t, "n1", "n2")
	l.timeouts = quick()
	only := l.ready(0)
	only.running("web", "g1", "g2")
	at, hangs := make(chan struct{}), make(chan struct{})
	t.Cleanup(func() { close(hangs) })
	l.disk.OnOutcome(func(link func() error) error { close(at); <-hangs; return link() })
	go func() { _, _ = only.checkpoint("web") }()
	<-at
	_, heal := l.hang()
	defer heal()
	l.election.Depose()
	l.await("the cluster is free", func() bool {
		_, err := only.stopCluster("web")
		return err == nil
	})
	only.stop() // must work even while everything hangs
}

// TestStorage_HangsAtTheStart stops a coordinator that has not been able to reach its
// repository.
func TestStorage_HangsAtTheStart(t *testing.T) {
	l := newRig(t, "n1")
	asked, heal := l.hang()
	defer heal()
	c := l.start(0)
	<-asked
	c.stop()
}

// TestStorage_HangHoldsNoCluster makes the file system hang during each call that reads the
// repository. After the caller has given up, the cluster must be free to be stopped.
func TestStorage_HangHoldsNoCluster(t *testing.T) {
	for name, call := range map[string]func(ctx context.Context, c *client) error{
		"checkpoint": func(ctx context.Context, c *client) error { _, err := c.checkpointCtx(ctx, "web"); return err },
		"rollback": func(ctx context.Context, c *client) error {
			_, err := follow(c.Restart(ctx, &api.RestartRequest{Cluster: "web", Rollback: true}))
			return err
		},
		"list": func(ctx context.Context, c *client) error {
			_, err := c.ListCheckpoints(ctx, &api.ListCheckpointsRequest{})
			return err
		},
		"verify": func(ctx context.Context, c *client) error {
			_, err := follow(c.VerifyCheckpoint(ctx, &api.VerifyCheckpointRequest{Id: "web@2"}))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newRig(t, "n1")
			c := l.ready(0)
			c.running("web", "a")
			c.mustCheckpoint("web")
			asked, heal := l.hang()
			defer heal()
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- call(ctx, c) }()
			<-asked
			cancel()
			if err := <-ended; err == nil {
				t.Error("the call succeeded although the repository hangs")
			}
			l.await("the cluster can be stopped", func() bool {
				_, err := c.stopCluster("web")
				if err != nil && !strings.Contains(err.Error(), "in progress") {
					t.Fatal(err)
				}
				return err == nil
			})
		})
	}
}
