package roundsim

import (
	"errors"
	"fmt"
	"slices"

	"fermata/protocol/round"
)

// node is an agent with one guest. The agent drives a round.Member as the documentation
// of package round requires, and may crash between any two steps.
type node struct {
	w    *world
	name round.NodeID
	up   bool
	gen  int // grows with every crash, which makes the work of the old process ineffective

	cutOffUntil Time // until then, no message reaches or leaves it

	member  *round.Member
	busy    bool     // the driver is writing the journal
	inputs  []func() // inputs of member that arrived while busy
	open    []openRequest
	worker  worker
	journal *round.Journal // last durable journal
	maxSeen round.Token    // largest token of the requests accepted since the start, or in the journal

	guest    guest
	cutOpen  round.Epoch                  // epoch of the open cut; 0: none
	members  []round.NodeID               // members of the open cut
	markers  map[round.NodeID]round.Epoch // epoch of the newest marker from each other node
	recorded map[round.NodeID][]int       // frames recorded since the guest's point; nil: no recording
	flush    flush                        // with Config.Kernel
	saving   *image                       // image of the cut in progress
	durable  map[round.Epoch]*image       // images in the repository
	gatedAt  Time                         // when the present agent became responsible for resuming the guest
}

type openRequest struct {
	req    round.Request
	answer func(round.Reply)
}

// worker carries out actions in order.
type worker struct {
	queue round.Queue
	gen   int // grows when the action in progress is cancelled
}

func newNode(w *world, name round.NodeID) *node {
	return &node{
		w: w, name: name,
		guest:   guest{received: make(map[round.NodeID][]int)},
		markers: make(map[round.NodeID]round.Epoch),
		durable: make(map[round.Epoch]*image),
	}
}

func (n *node) isCutOff() bool { return n.w.now < n.cutOffUntil }

func (n *node) memberConfig() round.MemberConfig {
	return round.MemberConfig{Cluster: "c", Node: n.name, Tick: 1, SilenceTicks: silenceTicks}
}

// boot starts the agent from its journal.
func (n *node) boot() {
	if n.up {
		return
	}
	n.up, n.busy, n.inputs, n.open, n.worker = true, false, nil, nil, worker{}
	var err error
	if n.journal == nil {
		n.member, err = round.NewMember(n.memberConfig())
		n.maxSeen = 0
	} else {
		n.member, err = round.RecoverMember(n.memberConfig(), *n.journal)
		n.maxSeen = n.journal.Token
	}
	if err != nil {
		n.w.fail(err)
		return
	}
	n.gatedAt = n.w.now
	n.w.logf("%s is up, %s in epoch %d", n.name, n.member.Phase(), n.member.Epoch())
	gen := n.gen
	var ticking func()
	ticking = func() {
		if gen == n.gen {
			n.input(n.member.Tick)
			n.w.after(tick-2+n.w.some(3), ticking)
		}
	}
	n.w.after(n.w.some(tick), ticking)
	n.pump()
}

// crash ends the agent. The guest stays as it is, running or stopped.
func (n *node) crash() {
	if !n.up {
		return
	}
	n.w.stats.MemberCrashes++
	n.w.logf("%s crashes, %s in epoch %d", n.name, n.member.Phase(), n.member.Epoch())
	n.up = false
	n.gen++
	n.w.check.Dies(n.name, n.member.Epoch(), n.journal)
	for _, h := range n.guest.held {
		l := n.w.links[linkID{h.from, n.name}]
		if l.lost == nil {
			l.lost = make(map[int]Time)
		}
		l.lost[h.number] = n.w.now
	}
	n.guest.held, n.saving = nil, nil
	n.guest.epoch, n.guest.newest, n.guest.early = 0, 0, 0 // in this simulation, the fabric dies with the agent
	n.endCut()
	clear(n.markers)
	for _, other := range n.w.names {
		if other != n.name {
			n.w.breakLink(n.name, other)
			n.w.breakLink(other, n.name)
			n.wireFrom(other).tally = tally{}
		}
	}
	n.w.after(n.w.some(restartAfter), n.boot)
}

// input passes an input to the driver of the member.
func (n *node) input(do func()) {
	if !n.up {
		return
	}
	if n.busy {
		n.inputs = append(n.inputs, do)
		return
	}
	do()
	n.pump()
}

// serve handles a request that has arrived over the network.
func (n *node) serve(req round.Request, answer func(round.Reply)) {
	if n.isCutOff() {
		return
	}
	n.input(func() {
		err := n.member.Step(req)
		switch {
		case err == nil:
			if req.Token < n.maxSeen {
				n.w.fail(fmt.Errorf("I5: %s accepts %s after token %d", n.name, req, n.maxSeen))
			}
			n.maxSeen = max(n.maxSeen, req.Token)
			n.w.check.Accepted(req)
			n.open = append(n.open, openRequest{req, answer})
		case errors.Is(err, round.ErrBusy):
			n.w.stats.Refused++
			answer(round.Reply{Call: req.Call, Round: req.Round, From: n.name, Result: round.ResultUnanswered})
		default:
			n.w.stats.Refused++
			answer(round.Reply{Call: req.Call, Round: req.Round, From: n.name, Result: round.ResultFailed, Reason: err.Error()})
		}
		n.w.check.MemberAt(n.name, n.member.Epoch())
	})
}

// pump carries out the work of the member until there is none or the journal is being
// written.
func (n *node) pump() {
	for !n.busy && n.w.err == nil {
		if !n.member.HasReady() {
			if len(n.inputs) == 0 {
				return
			}
			do := n.inputs[0]
			n.inputs = n.inputs[1:]
			do()
			continue
		}
		r := n.member.Ready()
		if r.Journal == nil {
			n.follow(r)
			continue
		}
		inCut := (n.guest.gated || n.guest.stopped) && n.guest.stays == 0
		if inCut || slices.ContainsFunc(r.Actions, func(a round.Action) bool { return a.Kind == round.ResumeGuests }) {
			n.w.fail(fmt.Errorf("I12: %s has to write a journal before its guests run", n.name))
		}
		n.write(r)
	}
}

// write makes the journal durable, which takes time and may fail. A crash may interrupt it
// before or after it takes effect.
func (n *node) write(r round.MemberReady) {
	n.busy = true
	gen, broken := n.gen, n.w.chance(n.w.cfg.JournalBreak)
	n.w.after(n.w.some(10), func() {
		if gen != n.gen {
			return
		}
		if !broken {
			n.journal = r.Journal
		}
		n.w.after(n.w.some(5), func() {
			if gen != n.gen {
				return
			}
			n.busy = false
			if broken {
				n.w.stats.JournalBreaks++
				n.member.JournalFailed()
			} else {
				n.w.check.MemberKnows(n.name, r.Journal.Epoch, r.Journal.Outcome)
				n.follow(r)
			}
			n.pump()
		})
	})
}

// follow carries out the actions and replies of a Ready after its journal.
func (n *node) follow(r round.MemberReady) {
	for _, a := range r.Actions {
		n.expect(a, r)
	}
	if n.worker.queue.Add(r.Actions) {
		n.worker.gen++
		n.worker.queue.Done(false)
	}
	n.work()
	for _, reply := range r.Replies {
		n.w.logf("%s answers %s", n.name, reply)
		n.checkReply(reply)
		n.open = slices.DeleteFunc(n.open, func(o openRequest) bool {
			if o.req.Call != reply.Call || o.req.Round != reply.Round {
				return false
			}
			o.answer(reply)
			return true
		})
	}
}

// expect tells the checks the meaning of an action, which depends on the other actions of its
// Ready.
func (n *node) expect(a round.Action, r round.MemberReady) {
	switch a.Kind {
	case round.GateAndDrain, round.CutGuests:
		n.gatedAt = n.w.now
	case round.KeepStopped:
		n.w.check.ResumesComplete(n.name, a.Round.Epoch)
	case round.ResumeGuests:
		completes := slices.ContainsFunc(r.Actions, func(a round.Action) bool { return a.Kind == round.RecordChannels })
		if completes {
			n.w.check.ResumesComplete(n.name, a.Round.Epoch)
		} else if (n.guest.stopped || n.guest.gated) && n.guest.stays == 0 {
			n.w.stats.SelfResumed++
			n.w.check.ResumesEarly(n.name, a.Round.Epoch)
		}
	}
}

// checkReply checks invariant I2 for a member: everything that it reports as done must be in its
// journal.
func (n *node) checkReply(r round.Reply) {
	if r.Result != round.ResultDone {
		return
	}
	j := n.journal
	ok := j != nil && j.Epoch >= r.Round.Epoch
	if ok && j.Epoch == r.Round.Epoch {
		switch r.Call {
		case round.CallPersist:
			ok = j.Phase == round.MemberPersisted || j.Phase == round.MemberFinished
		case round.CallFinish:
			ok = j.Phase == round.MemberFinished
		}
	}
	if !ok {
		n.w.fail(fmt.Errorf("I2: %s answers %s, but its journal is %+v", n.name, r, j))
	}
	if r.Call == round.CallCut {
		n.w.check.CutDone(n.name, r.Round.Epoch)
	}
}

// checkPauses checks invariant I6: a gated guest runs again within its budget, without help from
// others. Resuming it takes up to 8 time units more.
func (w *world) checkPauses() error {
	const most = (pauseTicks+1)*(tick+1) + 20
	for _, id := range w.names {
		n := w.nodes[id]
		if n.guest.stays != 0 || n.up && n.member.Stays(n.member.Epoch()) {
			if err := n.checkStay(); err != nil {
				return err
			}
			continue
		}
		if n.up && (n.guest.gated || n.guest.stopped) && w.now-n.gatedAt > most {
			return fmt.Errorf("I6: the guest of %s has been stopped for %d time units, although its agent is up, in phase %s", id, w.now-n.gatedAt, n.member.Phase())
		}
	}
	return nil
}
