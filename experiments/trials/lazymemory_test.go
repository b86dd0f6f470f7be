package trials

import (
	"flag"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/coordinator/history"
	"fermata/experiments/labrun"
	"fermata/nodeagent/filler"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait"
)

var generations = flag.Int("generations", 2, "`number` of lazy restarts in TestLong_LazyMemory; the full trial has 10")

// slowly stops the cluster and restarts it with memory that keeps missing for minutes, except for what the guests
// touch.
func (r restoreRig) slowly(flags ...string) {
	r.Helper()
	r.must(nil, "cluster", "stop", r.cluster)
	r.restore(lazily, "restart", append([]string{"--lazy", "--eager-disks"}, flags...)...)
}

func (r restoreRig) wantMissing() {
	r.Helper()
	if _, all := r.shown(); slices.ContainsFunc(all, func(g shownGuest) bool { return g.LazyMemory.MissingBytes == 0 }) {
		r.Fatalf("memory has arrived too early for this trial: %+v", all)
	}
}

// killSoon kills the filler or the agent of a node at a random moment of the next half second.
func (r restoreRig) killSoon(node string, agent bool) {
	r.Helper()
	delay := rand.N(500 * time.Millisecond)
	r.Logf("killing on %s after %s; the agent: %t", node, delay, agent)
	r.check(wait.For(r.Context(), delay))
	pid, err := filler.Client{GuestsDir: filepath.Join(r.Dir, "nodes", node, "state", "guests")}.PID()
	if err != nil || pid == 0 {
		r.Fatalf("filler of node %s: %d, %v", node, pid, err)
	}
	if !agent {
		r.check(unix.Kill(pid, unix.SIGKILL))
		return
	}
	before, err := r.AgentPID(node)
	r.check(err)
	r.check(unix.Kill(before, unix.SIGKILL))
	r.check(unix.Kill(pid, unix.SIGKILL)) // so that QEMU holds the last descriptor
	r.check(r.AwaitNewAgent(r.Context(), node, before))
	r.ready()
}

// TestLong_LazyMemory restarts guests before their memory is there, and lets everything fail that they then depend on.
// It takes about 4 minutes.
func TestLong_LazyMemory(t *testing.T) {
	mustrun.Need(t, mustrun.FUSE)
	repository, err := labrun.NewFaultyRepository(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := repository.End(); err != nil {
			t.Error(err)
		}
	})
	r := newRestoreRig(t, "--repository", repository.Path, "--lazy-rate", "1", "--no-pacing")
	r.check(os.Symlink(repository.Path, filepath.Join(r.Dir, "repository")))
	last := r.checkpoint("--mode", "live").ID

	r.part("generations", func(r restoreRig) {
		for i := range *generations {
			r.slowly()
			if i%2 == 0 {
				r.exchanging(stepBudget)
				last = r.incremental()
				r.wantMissing()
			} else {
				r.killSoon("n1", false)
				r.killSoon("n2", true)
				r.exchanging(stepBudget)
				r.wantMissing()
			}
			last = r.checkpoint("--mode", "live", "--audit").ID // it loads the rest, and compares it
			r.must(nil, "cluster", "stop", r.cluster)
			r.restoreExactly(lazily, "restart", last, "--lazy")
			r.exchanging(stepBudget)
		}
	})
	r.part("rescue while memory trickles in", func(r restoreRig) {
		r.slowly()
		const outage = 75 * time.Second // longer than the coordinator waits for a node that reports no progress
		repository.SlowReads(256 << 10)
		defer repository.SlowReads(0)
		slow := time.AfterFunc(outage, func() { repository.SlowReads(0) })
		last = r.checkpoint("--mode", "stop", "--then", "stop").ID
		if slow.Stop() {
			r.Fatal("memory has arrived too early for this trial")
		}
		r.restoreExactly(lazily, "restart", last, "--lazy")
	})
	r.part("agent hangs", func(r restoreRig) {
		r.slowly()
		pid, err := r.AgentPID("n1")
		r.check(err)
		console := r.machine("g1").ConsolePath
		r.check(unix.Kill(pid, unix.SIGSTOP))
		r.Cleanup(func() { _ = unix.Kill(pid, unix.SIGCONT) }) // it may run already
		read := func() []byte {
			text, err := os.ReadFile(console)
			r.check(err)
			return text
		}
		from := lastDirty(read()).Records
		r.check(labrun.Poll(r.Context(), stepBudget, "records without the agent", func() (bool, error) {
			return from > 0 && lastDirty(read()).Records > from+baseRecords || from == 0 && lastTick(read()) > 0, nil
		}))
		r.check(unix.Kill(pid, unix.SIGCONT))
		_, err = r.AwaitCalm(r.Context(), stepBudget, r.cluster)
		r.check(err)
		r.checkpoint("--mode", "stop") // it waits for the rest
		r.settled()
		r.exchanging(stepBudget)
	})
	r.part("state_dir is away", func(r restoreRig) {
		r.slowly("--from", last)
		begun, guests := time.Now(), filepath.Join(r.Dir, "nodes", "n1", "state", "guests")
		r.check(os.Rename(guests, guests+".away"))
		back := sync.OnceFunc(func() { r.check(os.Rename(guests+".away", guests)) })
		defer back()
		r.awaitEvent(history.GuestWaiting, begun)
		r.wantMissing()
		back()
		_, err := r.AwaitCalm(r.Context(), stepBudget, r.cluster)
		r.check(err)
		r.exchanging(stepBudget)
	})
	r.part("repository hangs", func(r restoreRig) {
		begun := time.Now()
		r.slowly("--from", last)
		heal := repository.Hang()
		r.Cleanup(func() { r.check(heal()) })
		m := r.memoryOf("g1")
		touched := make(chan []int)
		go func() { touched <- m.differing(make([]byte, 192<<20)) }() // waits, as the guest would
		r.awaitEvent(history.GuestWaiting, begun)
		if _, all := r.shown(); all[0].State != "waiting" || !strings.Contains(all[0].Reason, "memory does not arrive") {
			r.Errorf("the guest is %+v, want it to wait for its memory", all[0])
		}
		r.check(heal())
		<-touched
		r.exchanging(stepBudget)
	})
	r.part("damage", func(r restoreRig) {
		r.ready()
		last = r.checkpoint("--mode", "live").ID
		r.exchanging(stepBudget)
		var damaged string
		for _, path := range r.newPacks(repository.Path, func() { damaged = r.checkpoint("--mode", "live").ID }) {
			flip(r.T, path)
		}
		r.must(nil, "cluster", "stop", r.cluster)
		var report restored
		r.must(&report, "restart", r.cluster, "-o", "json")
		if report.CheckpointID != last || len(report.Skipped) != 1 || !strings.Contains(report.Skipped[0], damaged) {
			r.Errorf("restarted from %s and skipped %q, want %s and %s", report.CheckpointID, report.Skipped, last, damaged)
		}
		r.exchanging(stepBudget)
		r.must(nil, "cluster", "stop", r.cluster)
		r.refused(fault.Corrupt, []string{damaged}, "restart", r.cluster, "--from", damaged)

		report = r.restore(api.WayLazy, "restart")
		if report.ResidentMS <= report.RestartMS || report.Loads[0].Memory.Faults == 0 {
			r.Errorf("the report has no time for all memory, or no faults: %+v", report)
		}
		r.settled()
	})
}
