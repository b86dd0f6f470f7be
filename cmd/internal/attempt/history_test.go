package attempt_test

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

var histories = flag.Int("histories", 16, "`number` of random histories, or a quarter of it with -short")

// TestMain allows more parallel tests than there are processors, because they mostly wait.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "12"); err != nil {
		panic(err) // the testing package defines this flag
	}
	m.Run()
}

// model says where a job may go on. It knows nothing of epochs, attempts or nodes.
type model struct {
	step    uint64   // that the guests have reached
	durable []uint64 // the step of the newest checkpoint is one of these; several if an answer was lost
}

func (m *model) checkpointed(surely bool) {
	if surely {
		m.durable = nil
	}
	m.durable = append(m.durable, m.step)
}

// history is a random life of one job.
type history struct {
	*site
	model
	random *rand.Rand
	job    *job
	id     int
}

// endings are the ways in which an attempt ends. Each reports whether it asks for a last checkpoint.
var endings = map[string]func(*history) bool{
	"preempted or requeued": func(h *history) bool {
		h.job.warnings <- attempt.Terminate
		return true
	},
	"walltime by the clock": func(h *history) bool {
		h.job.locked(func() { h.job.end = time.Now().Add(patience) })
		h.job.warnings <- attempt.Continued
		return true
	},
	"walltime by a signal": func(h *history) bool {
		h.job.warnings <- attempt.Walltime
		return true
	},
	"killed without a warning": func(h *history) bool {
		h.job.kill()
		return false
	},
	"first node lost": func(h *history) bool {
		h.job.kill()
		h.lose(h.job.nodes[0])
		return false
	},
	"other node lost": func(h *history) bool {
		h.lose(h.job.nodes[1])
		h.job.warnings <- attempt.Lost
		return false
	},
}

func (h *history) lose(n *node) {
	h.job.epilog(n)
	n.Lose()
}

func (h *history) oneIn(n int) bool { return h.random.IntN(n) == 0 }

// loseCoordinator runs f. Sometimes it replaces the coordinator meanwhile, when one of these calls reaches a node.
func (h *history) loseCoordinator(f func(), until func() bool, calls ...coordinatortest.Call) (lost bool) {
	if !h.oneIn(3) {
		f()
		return false
	}
	call, early, reached := calls[h.random.IntN(len(calls))], h.oneIn(2), make(chan struct{}, len(h.nodes))
	for _, n := range h.nodes {
		n.Inject(call, func(ctx context.Context, work func() error) error {
			if !early {
				_ = work() // the answer is lost
			}
			reached <- struct{}{}
			<-ctx.Done()
			return ctx.Err()
		})
	}
	f()
	h.await("the call "+string(call), func() bool { return len(reached) > 0 || until() })
	h.t.Logf("the coordinator is lost at %s", call)
	h.stop()
	for _, n := range h.nodes {
		n.Heal()
	}
	h.startCoordinator()
	return true
}

// begin begins the next attempt, and checks where it goes on.
func (h *history) begin() {
	order := h.random.Perm(len(h.nodes))
	next := h.admit(uid, strconv.Itoa(h.id), h.nodes[order[0]], h.nodes[order[1]])
	h.loseCoordinator(func() { next.launch(h.job == nil) }, next.ended, coordinatortest.Create, coordinatortest.Release)
	h.job = next
	h.await("the guests run", func() bool {
		if epochs := h.epochs(); len(epochs) > 1 && len(h.epochs()) > 1 { // the nodes are not read at one instant
			h.t.Fatalf("incarnations %v run at once", slices.Sorted(maps.Keys(epochs)))
		}
		return next.said("started") || next.said("restarted") || next.ended()
	})
	next.running()
	steps := h.work()
	if len(h.epochs()) != 1 || len(steps) != len(guests) || steps[0] != steps[1] || !slices.Contains(h.durable, steps[0]) {
		h.t.Fatalf("incarnations %v go on at steps %v, want one at one of %v", h.epochs(), steps, h.durable)
	}
	h.step, h.durable = steps[0], steps[:1]
}

func (h *history) compute() {
	h.step += 1 + h.random.Uint64N(1000)
	h.setWork(h.step)
}

// end ends the attempt in a random way.
func (h *history) end() {
	name := slices.Sorted(maps.Keys(endings))[h.random.IntN(len(endings))]
	h.t.Logf("at step %d: %s", h.step, name)
	var saves bool
	lost := h.loseCoordinator(func() { saves = endings[name](h) }, h.job.ended,
		coordinatortest.Prepare, coordinatortest.Cut, coordinatortest.Persist, coordinatortest.Finish)
	result, err := h.job.wait()
	if saves {
		took := h.job.said("took")
		left := err == nil && result.Outcome == attempt.Paused
		if h.checkpointed(took); !left || !took && (!lost || strings.HasPrefix(name, "walltime")) {
			h.t.Fatalf("the attempt has ended with %+v and %v; took a last checkpoint: %t", result, err, took)
		}
	}
	if h.oneIn(3) { // the node's guest and its anchor stay
		h.t.Log("slurmd of the second node is lost")
		h.job.epilog(h.job.nodes[0])
		return
	}
	if h.job.epilog(h.nodes...); h.oneIn(3) {
		h.t.Log("a new job takes the key")
		h.id++
	}
}

// Each history is a job with four disturbed attempts and a last one. Two incarnations must never run at once, and
// each attempt must go on from the newest durable checkpoint.
func TestRun_RandomHistoriesLoseNoDurableWork(t *testing.T) {
	n := *histories
	if testing.Short() {
		n /= 4
	}
	for seed := range uint64(n) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			h := &history{site: newSite(t), model: model{durable: []uint64{0}}, random: rand.New(rand.NewPCG(seed, 0)), id: 1}
			for range 4 {
				h.begin()
				if h.compute(); h.oneIn(2) {
					must(t, h.job.checkpoint())
					h.checkpointed(true)
					h.compute()
				}
				h.end()
			}
			h.begin()
			finish(h.job)
		})
	}
}

// finish lets the guests power off, and checks that nothing is left of the cluster.
func finish(j *job) {
	s := j.site
	for _, n := range s.nodes {
		for _, g := range n.Running(cluster) {
			n.EndAs(cluster, g, "powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
		}
	}
	if result, err := j.wait(); err != nil || result != (attempt.Result{Outcome: attempt.Finished}) {
		s.t.Fatalf("the job has ended with %+v and %v, want success", result, err)
	}
	s.await("the cluster is deleted", func() bool {
		_, err := s.config.State.Store.Outline(s.t.Context(), cluster)
		return fault.ClassOf(err) == fault.NotFound
	})
}
