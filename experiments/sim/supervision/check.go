package supervision

import (
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
)

// truth is what has really happened, whatever the records say.
type truth struct {
	head      *checkpoint // the newest earlier state of the present guests; nil: none
	failed    spec.Causes // of the present incarnation
	automatic bool        // the latest restart was

	row       int           // automatic restarts since the latest checkpoint or restart by the operator
	attempted time.Duration // when the latest of them began

	taken, tried time.Duration // when the newest checkpoint began, and when one has last failed; 0: never
}

func (w *world) breach(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf(format, args...)
	}
}

// end ends a guest for a reason, which is 0 if that is no failure.
func (w *world) end(g *guest, why spec.Causes) {
	if g.dead = true; g.epoch == w.cluster.Since {
		w.truth.failed |= why
	}
}

// checkFenced checks invariant F1.
func (w *world) checkFenced() {
	var newest uint64
	for _, n := range w.nodes {
		for _, g := range n.guests {
			newest = max(newest, g.epoch)
		}
	}
	for _, n := range w.nodes {
		for _, g := range n.guests {
			fenced := g.policy == fencing.Off || g.policy == fencing.Isolate && g.fenced == fencing.Isolated
			if g.epoch < newest && g.runs() && !fenced {
				w.breach("F1: a guest of epoch %d exists, but guest %s of epoch %d on %s is not fenced (%s)", newest, g.name, g.epoch, n.name, g.policy)
			}
		}
	}
}

// checkFencing checks invariant F2 for a guest whose lease has an age, and that is about to get a state.
func (w *world) checkFencing(g *guest, state fencing.State, age time.Duration) {
	if state != fencing.Connected && (age < w.plan.Lease || g.policy == fencing.Off) || state == fencing.Ended && g.policy != fencing.End {
		w.breach("F2: guest %s with the policy %s is fenced although its lease is %s old", g.name, g.policy, age)
	}
}

// noteRestart checks the invariants R1 to R3 for a restart that begins.
func (w *world) noteRestart(from *checkpoint, automatic, attempt bool) {
	t, policy := &w.truth, w.spec.Policies.Recovery
	if attempt {
		if policy.Mode != spec.RecoverAuto || w.cluster.Desired != running || t.failed&policy.On == 0 {
			w.breach("R1: a recovery begins, with the mode %s, the desired state %s and the failures %v", policy.Mode, w.cluster.Desired, t.failed.Names())
		}
		want := t.head
		for want != nil && !want.intact {
			want = want.parent
		}
		if from != want {
			w.breach("R2: a recovery uses checkpoint %d, but the newest intact state of the guests is %+v", from.epoch, want)
		}
		if t.row >= policy.Attempts || t.row > 0 && w.now-t.attempted < policy.BackOff-maxSkew {
			w.breach("R3: attempt %d of %d follows the previous one after %s", t.row+1, policy.Attempts, w.now-t.attempted)
		}
		t.row, t.attempted = t.row+1, w.now
		w.stats.Recoveries++
	}
	t.head, t.failed, t.automatic = from, 0, automatic
}

func (w *world) noteRaised(automatic bool) {
	if w.truth.tried = 0; !automatic {
		w.truth.row = 0
	}
}

// checkSchedule checks invariant S1 for a checkpoint that begins.
func (w *world) checkSchedule(l *leader, every time.Duration) {
	early := func(since, pause time.Duration) bool { return since != 0 && w.now-since < pause-maxSkew }
	if t := w.truth; l.busy || early(t.taken, every*9/10) || early(t.tried, min(every, time.Minute)) {
		w.breach("S1: a checkpoint begins; the latest began at %s, one has failed at %s, and the cluster is busy: %t", t.taken, t.tried, l.busy)
	}
}

// present returns the guests of the present incarnation, and whether any others exist.
func (w *world) present() (guests []*guest, others bool) {
	for _, n := range w.nodes {
		for _, g := range n.guests {
			if g.epoch == w.cluster.Since {
				guests = append(guests, g)
			} else {
				others = true
			}
		}
	}
	return guests, others
}

// allRun reports whether all guests run on nodes that answer.
func (w *world) allRun() bool {
	count := 0
	for _, n := range w.nodes {
		for _, g := range n.guests {
			if g.epoch == w.cluster.Since && g.runs() && n.answers() {
				count++
			}
		}
	}
	return count == len(guestNames)
}

// settled reports whether the run is over. It checks invariant R4: that must be so soon after the last fault.
func (w *world) settled() bool {
	if w.now <= w.calmFrom {
		return false
	}
	settled := w.isSettled()
	if !settled && w.now > w.calmFrom+100*w.plan.Lease+20*time.Minute {
		w.breach("R4: long after the last fault, the cluster is %s, with the recovery %+v", w.cluster.State, w.cluster.Recovery)
	}
	return settled
}

func (w *world) isSettled() bool {
	c, policy := w.cluster, w.spec.Policies.Recovery
	guests, others := w.present()
	if others || len(w.commands) > 0 || c.State == starting {
		return false
	}
	fine := len(guests) == len(guestNames) && c.State == running && !slices.ContainsFunc(guests, func(g *guest) bool {
		return g.ending != api.GuestEnding_GUEST_ENDING_POWERED_OFF && (!g.runs() || g.fenced != fencing.Connected)
	})
	switch phase := c.Recovery.Phase; {
	case c.Desired == stopped:
		return w.now > w.calmFrom+2*w.plan.Lease // time for a wrong recovery
	case fine && !w.allRun():
		return phase == store.Healthy && w.now > w.calmFrom+2*w.plan.Lease
	case fine:
		return phase == store.Healthy && w.truth.taken > w.calmFrom
	case phase == store.Ignored:
		return policy.Mode == spec.RecoverNever || policy.On != spec.AllCauses
	case phase == store.Asked:
		return policy.Mode == spec.RecoverAsk
	default:
		return phase == store.Abandoned && (c.Recovery.Attempts >= policy.Attempts || w.truth.head == nil || !w.truth.head.intact)
	}
}
