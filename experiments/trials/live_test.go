package trials

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/failpoint"
	"fermata/protocol/mustrun"
)

// lightWriter rewrites 6 MiB twice a second, which leaves the processors to the agents. It is for tests of
// failures; a short capture may see none of its writes.
var lightWriter = guests.Writer{MiB: 6, Rate: 12}

// newLiveRig returns a rig with failpoints, whose guests rewrite and check their memory, and their
// disks if they have any.
func newLiveRig(t *testing.T, writer guests.Writer, args ...string) *rig {
	mustrun.Need(t, mustrun.UFFD)
	r := newRig(t, 2, args...)
	r.withFailpoints()
	writer.Every = 100 * time.Millisecond
	r.app.Work, r.app.Writer = guests.RunDirty, writer
	return r
}

// writing waits until every guest has checked its memory again. It fails the test if a guest
// found an error in its memory or on its disk.
func (r *rig) writing(budget time.Duration) {
	r.Helper()
	lines := map[string]int{}
	err := r.consoles().Await(r.Context(), budget, "the guests' writers", func(all map[string][]byte) (bool, error) {
		done := true
		for name, console := range all {
			n := 0
			var last guests.Dirty
			labrun.Each(console, func(l guests.Line) {
				if d, ok := l.Body.(guests.Dirty); ok {
					n++
					last = d
				}
			})
			if last.Bad != 0 || last.BadRecords != 0 {
				return false, fmt.Errorf("guest %s found %d bad pages and %d bad records", name, last.Bad, last.BadRecords)
			}
			first, known := lines[name]
			if !known {
				lines[name] = n
			}
			done = done && known && n >= first+2
		}
		return done, nil
	})
	if err != nil {
		r.Fatal(err)
	}
}

// ready waits until the agents of all guests serve.
func (r *rig) ready() {
	r.Helper()
	if err := r.AwaitRunning(r.Context(), r.cluster, r.app.Count); err != nil {
		r.Fatal(err)
	}
}

// tried takes a checkpoint, which may fail, and reports whether it was committed.
func (r *rig) tried() (committed bool) {
	r.Helper()
	before := r.checkpointIDs()
	_ = r.Command(r.Context(), r.Output(), nil, "checkpoint", r.cluster, "--mode", "live")
	after := r.checkpointIDs()
	if len(after) < len(before) || !slices.Equal(before, after[:len(before)]) {
		r.Fatalf("checkpoints %v, and %v before: an older one is missing", after, before)
	}
	return len(after) > len(before)
}

// TestLong_Live_FaultAtEveryStep kills an agent at each of the failpoints of a live checkpoint, and then makes storing
// fail or take long. The guests must keep running, the checkpoint must be complete or absent, and the next one must
// succeed. It takes about 2 minutes.
func TestLong_Live_FaultAtEveryStep(t *testing.T) {
	r := newLiveRig(t, lightWriter)
	r.addDisks(baseRecords)
	r.start()
	r.bring()
	r.writing(bootBudget)
	r.checkpoint()
	for _, point := range failpoint.Points() {
		name, ofAgent := strings.CutPrefix(string(point), "nodeagent/")
		switch point {
		case failpoint.AgentAfterCreate, failpoint.AgentBeforeRelease:
			continue // these belong to a restart
		}
		if !ofAgent || point.NeedsDisks() || point.NeedsTier() { // see TestLong_DiskFaults, TestLong_LazyDisks and TestTier
			continue
		}
		t.Run("agent dies "+name, func(t *testing.T) {
			before := r.agentPID("n2")
			r.arm("n2", string(point)+"=kill")
			committed := r.tried()
			err := labrun.Poll(t.Context(), stepBudget, "a new agent", func() (bool, error) {
				pid, err := r.AgentPID("n2")
				return err == nil && strconv.Itoa(pid) != before, nil
			})
			if err != nil {
				t.Fatal(err)
			}
			r.ready()
			r.writing(stepBudget)
			t.Logf("committed: %t", committed)
			r.must(nil, "checkpoint", r.cluster, "--mode", "live")
		})
	}
	for _, action := range []string{"error(no such luck)", "delay(3s)", "error@2"} {
		t.Run("storage "+action, func(t *testing.T) {
			r.arm("n2", string(failpoint.AgentBeforePersist)+"="+action)
			committed := r.tried()
			if slow := strings.HasPrefix(action, "delay"); committed != slow && action != "error@2" {
				t.Errorf("committed: %t, want %t", committed, slow)
			}
			r.writing(stepBudget)
			r.arm("n2", "")
			r.must(nil, "checkpoint", r.cluster, "--mode", "live")
		})
	}
	r.writing(stepBudget)
	// The newest checkpoint can be read completely.
	r.must(nil, "checkpoints", "verify", r.checkpointIDs()[len(r.checkpointIDs())-1])
	r.must(nil, "rollback", r.cluster)
	r.writing(stepBudget)
}

// TestLong_Live_AgentHangs stops an agent while its guest is paused, and while it stores the guest's memory. The guest
// must run again without the agent. It takes about 1 minute.
func TestLong_Live_AgentHangs(t *testing.T) {
	r := newLiveRig(t, lightWriter)
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(func(s string) string {
		return s + "policies:\n  pause_budget: 500ms\n"
	}))
	r.must(nil, "cluster", "start", r.cluster)
	r.writing(bootBudget)
	r.checkpoint()
	for _, point := range []failpoint.Point{failpoint.AgentAfterSaveMemory, failpoint.AgentBeforePersist} {
		t.Run(string(point), func(t *testing.T) {
			r.arm("n2", string(point)+"=stop@1")
			pid := r.agentPID("n2")
			done := make(chan bool, 1)
			go func() { done <- r.tried() }()
			err := labrun.Poll(t.Context(), stepBudget, "the agent to stop", func() (bool, error) {
				b, err := os.ReadFile("/proc/" + pid + "/stat")
				return err == nil && strings.Contains(string(b), ") T "), nil
			})
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(8 * time.Second) // the watchdog releases the guest earlier in both cases
			console := filepath.Join(r.Dir, "nodes", "n2", "state", "guests", r.cluster+".g2", "console.log")
			b, err := os.ReadFile(console) // directly, because the agent would not answer
			if err != nil {
				t.Fatal(err)
			}
			before := lastTick(b)
			err = labrun.Poll(t.Context(), stepBudget, "the guest to run without its agent", func() (bool, error) {
				b, err := os.ReadFile(console)
				return lastTick(b) >= before+3, err
			})
			if err != nil {
				t.Error(err)
			}
			if err := run(t.Context(), "kill", "-CONT", pid); err != nil {
				t.Fatal(err)
			}
			if <-done {
				t.Error("a checkpoint was committed although an agent hung")
			}
			r.ready()
			r.writing(stepBudget)
			r.must(nil, "checkpoint", r.cluster, "--mode", "live")
			r.writing(stepBudget)
		})
	}
}

var rewrite = flag.Int("rewrite", 256, "MiB that the guest of TestLive_MemoryCap rewrites; the full proof has 1024")

// TestLong_Live_MemoryCap captures a guest that constantly rewrites most of its memory, while the agent
// may buffer only 32 MiB. It takes about 1 minute.
func TestLong_Live_MemoryCap(t *testing.T) {
	r := newLiveRig(t, guests.Writer{MiB: *rewrite}, "--node-capture", "32")
	r.app.Count = 1
	r.imageFiles = guests.ImageFiles
	r.memory = fmt.Sprint(*rewrite*3/2+64, "MiB")
	r.start()
	r.bring()
	r.writing(bootBudget)
	for range 2 {
		var rep struct {
			Guests []struct {
				Mode            string `json:"mode"`
				PeakBufferBytes uint64 `json:"peak_buffer_bytes"`
				WriteFaults     uint64 `json:"write_faults"`
			} `json:"guests"`
		}
		r.must(&rep, "checkpoint", r.cluster, "--mode", "live", "-o", "json")
		for _, g := range rep.Guests {
			if g.Mode != "live" || g.PeakBufferBytes > 32<<20 || g.PeakBufferBytes < 16<<20 || g.WriteFaults == 0 {
				t.Errorf("%+v: want mode live, and a buffer of 16 to 32 MiB", g)
			}
		}
		r.writing(bootBudget)
	}
	r.must(nil, "rollback", r.cluster)
	r.writing(bootBudget)
}
