package trials

import (
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
)

// damage is what a canary has noticed so far.
type damage struct{ missing, doubled, reordered, corrupt uint64 }

func damageOf(s guests.CanaryStatus) damage {
	return damage{s.Missing, s.Doubled, s.Reordered, s.Corrupt}
}

// wireFault is the part of the output of `fermata inject -o json` that the trial uses.
type wireFault struct {
	State string `json:"state"`
	Hits  uint64 `json:"hits"`
}

// TestLong_HeldFrames_OutlastACheckpoint holds the datagrams for g3, which come from its own node and from another,
// and takes a checkpoint meanwhile. g3 must get each once: when the fault ends, and again after a rollback.
// TestLong_FaultTable has the other faults. It takes about 1 minute.
func TestLong_HeldFrames_OutlastACheckpoint(t *testing.T) {
	r := newRig(t, 2)
	r.app.Count, r.app.Work = 3, guests.RunCanary
	r.app.Canary = guests.Canary{Rate: 50, SizeBytes: 64, Length: time.Hour, Every: 100 * time.Millisecond}
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	r.must(nil, "cluster", "start", r.cluster)
	r.sending()

	r.holdDatagrams()
	r.awaitSilence()
	held := r.wireFaults("list")[0].Hits
	cp := r.checkpoint()
	if f := r.wireFaults("list")[0]; f.State != "active" || held == 0 || cp.FramesRecorded < held {
		t.Errorf("%+v after %+v, want a hold that is still active, and its first %d frames recorded", f, cp, held)
	}
	r.clearWire()
	r.awaitNoDamage()

	// The rollback ends this fault, and delivers the datagrams that the hold kept at the checkpoint.
	r.holdDatagrams()
	r.must(nil, "rollback", r.cluster, "--from", cp.ID)
	r.awaitNoDamage()
	if left := r.wireFaults("list"); len(left) != 0 {
		t.Errorf("faults after the rollback: %+v", left)
	}
}

// holdDatagrams keeps the datagrams for g3 waiting.
func (r *rig) holdDatagrams() {
	r.Helper()
	r.must(nil, strings.Fields("inject "+r.cluster+" hold --to g3 --one-way --protocol udp --port 7700 --for 10m")...)
}

// wireFaults runs `fermata inject list` or `fermata inject clear`.
func (r *rig) wireFaults(verb string) []wireFault {
	r.Helper()
	var list struct {
		Faults []wireFault `json:"faults"`
	}
	r.must(&list, "inject", verb, r.cluster, "-o", "json")
	return list.Faults
}

// clearWire ends all faults, each of which must have hit.
func (r *rig) clearWire() {
	r.Helper()
	for _, f := range r.wireFaults("clear") {
		if f.State != "ended" || f.Hits == 0 {
			r.Errorf("cleared %+v, want a fault that has hit and ended", f)
		}
	}
}

// awaitCanary waits for a status of g3's canary. The other canaries must notice nothing meanwhile.
func (r *rig) awaitCanary(what string, is func(guests.CanaryStatus) bool) {
	r.Helper()
	var last guests.CanaryStatus
	err := r.consoles().Await(r.Context(), stepBudget, what, func(all map[string][]byte) (bool, error) {
		for _, name := range []string{"g1", "g2"} {
			if s := labrun.LastCanary(all[name]); damageOf(s) != (damage{}) {
				r.Fatalf("%+v, but no fault was meant for this guest", s)
			}
		}
		last = labrun.LastCanary(all["g3"])
		return last.Phase == "send" && is(last), nil
	})
	if err != nil {
		r.Fatalf("%v; the last status is %+v", err, last)
	}
}

// awaitNoDamage waits until g3 misses no datagram, and has received further ones without damage.
func (r *rig) awaitNoDamage() {
	r.Helper()
	var first *guests.CanaryStatus
	r.awaitCanary("all datagrams, once and in order", func(s guests.CanaryStatus) bool {
		if damageOf(s) != (damage{}) {
			first = nil
			return false
		}
		if first == nil {
			first = &s
		}
		return s.Received >= first.Received+20 && s.Sent >= first.Sent+20
	})
}

// awaitSilence waits until g3 has received no datagram while it has sent 60.
func (r *rig) awaitSilence() {
	r.Helper()
	var first *guests.CanaryStatus
	r.awaitCanary("no datagrams", func(s guests.CanaryStatus) bool {
		if first == nil || s.Received > first.Received {
			first = &s
		}
		return s.Sent >= first.Sent+60
	})
}
