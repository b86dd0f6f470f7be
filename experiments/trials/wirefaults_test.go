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

// TestLong_WireFaults_AreWhatGuestsSee injects faults into the datagrams for g3, which come from its own node and
// from another. The canaries must notice exactly what the fault promises, and nothing after its end. It takes about 1
// minute.
func TestLong_WireFaults_AreWhatGuestsSee(t *testing.T) {
	r := newRig(t, 2)
	r.app.Count, r.app.Work = 3, guests.RunCanary
	r.app.Canary = guests.Canary{Rate: 50, SizeBytes: 64, Length: time.Hour, Every: 100 * time.Millisecond}
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	r.must(nil, "cluster", "start", r.cluster)
	r.sending()

	r.strikeDatagrams("delay --delay 2s --jitter 10ms")
	r.awaitCanary("a gap", func(s guests.CanaryStatus) bool { return s.Gap >= 1 })
	r.clearWire()
	r.awaitDamage(damage{})

	r.strikeDatagrams("hold")
	r.awaitSilence()
	held := r.wireFaults("list")[1].Hits
	cp := r.checkpoint()
	if f := r.wireFaults("list")[1]; f.State != "active" || held == 0 || cp.FramesRecorded < held {
		t.Errorf("%+v after %+v, want a hold that is still active, and its first %d frames recorded", f, cp, held)
	}
	r.clearWire()
	r.awaitDamage(damage{})

	var want damage
	for _, step := range []struct {
		fault  string
		counts []*uint64
	}{
		{"drop --skip 3", []*uint64{&want.missing}},
		{"duplicate --probability 50%", []*uint64{&want.doubled}},
		{"reorder --delay 10m", []*uint64{&want.reordered}},
		{"corrupt", []*uint64{&want.corrupt, &want.missing}},
	} {
		r.strikeDatagrams(step.fault + " --count 5")
		for _, count := range step.counts {
			*count += 2 * 5
		}
		r.awaitDamage(want)
	}
	r.clearWire()

	var partition wireFault
	r.must(&partition, "inject", r.cluster, "partition", "--guests", "g1,g2", "--to", "g3", "--one-way",
		"--port", "7700", "--for", "1500ms", "--wait", "-o", "json")
	if want.missing += partition.Hits; partition.Hits == 0 {
		t.Error("the partition has hit nothing")
	}
	r.awaitDamage(want)

	// The rollback ends this fault, and delivers the datagrams that the hold kept at the checkpoint.
	r.strikeDatagrams("hold")
	r.must(nil, "rollback", r.cluster, "--from", cp.ID)
	r.awaitDamage(damage{})
	if left := r.wireFaults("list"); len(left) != 0 {
		t.Errorf("faults after the rollback: %+v", left)
	}
}

// strikeDatagrams injects a fault, with its flags, into the datagrams for g3.
func (r *rig) strikeDatagrams(fault string) {
	r.Helper()
	r.must(nil, strings.Fields(
		"inject "+r.cluster+" "+fault+" --to g3 --one-way --protocol udp --port 7700 --for 10m")...)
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

// awaitDamage waits until g3 has noticed exactly this damage, and has received further datagrams without more.
func (r *rig) awaitDamage(want damage) {
	r.Helper()
	var first *guests.CanaryStatus
	r.awaitCanary("the damage that the faults promise", func(s guests.CanaryStatus) bool {
		if damageOf(s) != want {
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
