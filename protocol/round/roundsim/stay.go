package roundsim

import (
	"fmt"

	"fermata/protocol/round"
)

// prolong renews the stay of a final round for a random time, which may end before the round or after the next has
// begun. Then the coordinator resumes the guests, or falls silent.
func (c *coordinator) prolong(e round.Epoch, token round.Token, members []round.NodeID) {
	w := c.w
	w.after(w.some(stayTicks*tick/3), func() {
		if !c.up || c.token != token {
			return
		}
		goesOn, wakes := w.rng.IntN(15) > 0, w.rng.IntN(2) == 0
		runsOn := goesOn && w.rng.IntN(10) == 0 // a node may be silent at any time
		for _, id := range members {
			n := w.nodes[id]
			for range w.copies() {
				if runsOn {
					w.after(w.delay(), func() { n.serveRunOn(e, token) })
				} else if goesOn || wakes {
					w.after(w.delay(), func() { n.serveStay(e, token, goesOn) })
				}
			}
		}
		if goesOn {
			c.prolong(e, token, members)
		}
	})
}

func (n *node) serveStay(e round.Epoch, token round.Token, prolongs bool) {
	if n.isCutOff() {
		return
	}
	n.input(func() {
		stayed := n.member.Stays(e)
		if !prolongs {
			if n.member.Wake(e, token); stayed && !n.member.Stays(e) {
				n.w.stats.Woken++
			}
		} else if n.member.Prolong(e, token) {
			n.w.stats.Prolonged++
			n.gatedAt = n.w.now
		}
	})
}

// serveRunOn checks that the call costs no image.
func (n *node) serveRunOn(e round.Epoch, token round.Token) {
	if n.isCutOff() {
		return
	}
	n.input(func() {
		before := n.member.Phase()
		if n.member.RunOn(e, token); n.member.Phase() != before {
			n.w.fail(fmt.Errorf("I19: %s leaves phase %s to let its guest run on", n.name, before))
		}
	})
}

// overtake resumes the guest while its image is being stored.
func (n *node) overtake() {
	a, ok := n.worker.queue.Overtake()
	if !ok {
		return
	}
	n.w.stats.RanOn++
	answer, _ := n.carryOut(a)
	gen := n.gen
	n.w.after(n.w.some(8), func() {
		if gen == n.gen {
			n.input(answer)
		}
	})
}

func (n *node) keepStopped(e round.Epoch) {
	n.w.stats.Stays++
	n.guest.stays, n.gatedAt = e, n.w.now
	n.endCut()
}

// checkStay checks invariant I19, and I6 for a final round. Ticks wait while the journal is written, and an action may
// precede the one that resumes the guest.
func (n *node) checkStay() error {
	const most = (stayTicks+1)*(tick+1) + 50
	switch e := n.member.Epoch(); {
	case !n.up:
	case n.member.Stays(e) && n.guest.stays != e:
		return fmt.Errorf("I19: %s says that its guest has stayed stopped since epoch %d, but it has run", n.name, e)
	case n.w.now-n.gatedAt > most:
		return fmt.Errorf("I6: the guest of %s has stayed stopped for %d time units since that was last prolonged, "+
			"in phase %s", n.name, n.w.now-n.gatedAt, n.member.Phase())
	}
	return nil
}
