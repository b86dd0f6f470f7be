package trials

import (
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/fault"
)

// TestLong_Clock_StepsOnRequest rolls a cluster back some seconds after its checkpoint. The guests' monotonic clocks
// must continue from the checkpoint. Their real-time clocks must do so, too, except with --step-clock, which sets
// them to the present. It takes about 1 minute.
func TestLong_Clock_StepsOnRequest(t *testing.T) {
	const elapsed = 4 * time.Second // from the checkpoint to the first rollback
	r := newRig(t, 2)
	r.imageFiles = guests.ImageFiles
	r.extra = "  guest_agent: true\n"
	r.start()
	r.bring()
	cp := r.checkpoint()
	time.Sleep(elapsed)
	before := r.ticks()
	for _, step := range []bool{false, true} {
		args := []string{"rollback", r.cluster, "--from", cp.ID}
		if step {
			args = append(args, "--step-clock")
		}
		begun := wall(time.Now())
		r.must(nil, args...)
		r.ticking(stepBudget)
		for guest, after := range r.ticks() {
			first, newest := after[0], after[len(after)-1]
			var last guests.Tick // the last heartbeat before the checkpoint
			for _, tick := range before[guest] {
				if tick.N == first.N-1 {
					last = tick
				}
			}
			if last.N == 0 {
				t.Fatalf("guest %s: no heartbeat before number %d", guest, first.N)
			}
			t.Logf("guest %s, clock stepped %t: uptime %.3f, then %.3f; time %.3f, then %.3f", guest, step, last.Uptime, first.Uptime, last.Wall, newest.Wall)
			// Heartbeats are 0.1 s apart, or more on a busy machine.
			if d := (first.Uptime - last.Uptime).Duration(); d <= 0 || d > elapsed/2 {
				t.Errorf("guest %s: its monotonic clock advanced by %s from one heartbeat to the next", guest, d)
			}
			if stepped := newest.Wall >= begun; stepped != step || newest.Wall > wall(time.Now()) {
				t.Errorf("guest %s: the time of a heartbeat is %.3f; the rollback began at %.3f, with --step-clock %t", guest, newest.Wall, begun, step)
			}
		}
	}
}

func wall(t time.Time) guests.Seconds { return guests.Seconds(float64(t.UnixNano()) / 1e9) }

// ticks returns the heartbeats of all guests, by the guest's name.
func (r *rig) ticks() map[string][]guests.Tick {
	r.Helper()
	all, err := r.consoles().Read(r.Context())
	if err != nil {
		r.Fatal(err)
	}
	ticks := map[string][]guests.Tick{}
	for name, console := range all {
		labrun.Each(console, func(l guests.Line) {
			if tick, ok := l.Body.(guests.Tick); ok {
				ticks[name] = append(ticks[name], tick)
			}
		})
	}
	return ticks
}

// TestClock_RefusesGuestsWithoutAgent: --step-clock needs a guest agent. Without one, the
// rollback is refused and the cluster keeps running.
func TestClock_RefusesGuestsWithoutAgent(t *testing.T) {
	r := newRig(t, 1)
	r.app.Count = 1
	r.start()
	r.bring()
	r.checkpoint()
	r.refused(fault.Invalid, []string{"g1", "guest_agent: true", "chrony"}, "rollback", r.cluster, "--step-clock")
	r.ticking(stepBudget)
}

// TestLong_Clock_AgentDoesNotAnswer: the specification promises a guest agent, but the guest does not run one. The
// rollback succeeds, and its report names the guest. It takes about 1 minute.
func TestLong_Clock_AgentDoesNotAnswer(t *testing.T) {
	r := newWaitingRig(t, 1)
	r.app.Count = 1
	r.imageFiles = guests.ImageFiles
	r.extra = "  guest_agent: true\n"
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(func(s string) string {
		return strings.Replace(s, "console=ttyS0", "fermata.agent=none console=ttyS0", 1)
	}))
	r.must(nil, "cluster", "start", r.cluster)
	r.ticking(bootBudget)
	r.checkpoint()
	var report struct {
		Stepped    bool     `json:"clock_stepped"`
		NotStepped []string `json:"clock_not_stepped"`
	}
	r.must(&report, "rollback", r.cluster, "--step-clock", "-o", "json")
	if !report.Stepped || len(report.NotStepped) != 1 || !strings.HasPrefix(report.NotStepped[0], "g1: ") || !strings.Contains(report.NotStepped[0], "does not answer") {
		t.Errorf("report %+v, want the clocks stepped except that of g1, whose agent does not answer", report)
	}
	r.ticking(stepBudget)
}
