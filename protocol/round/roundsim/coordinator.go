package roundsim

import (
	"errors"
	"fmt"
	"slices"

	"fermata/protocol/round"
)

// coordinator is a process that drives a round.Lead as long as it believes that it leads.
type coordinator struct {
	w     *world
	name  string
	up    bool
	gen   int // grows with every crash and loss of leadership
	token round.Token

	lead     *round.Lead
	id       round.ID        // round of lead
	fenced   bool            // it knows that it has been replaced
	busy     bool            // the driver waits for etcd
	inputs   []func()        // inputs of lead that arrived while busy
	deciding bool            // a request to the repository is in progress
	wanted   []round.Outcome // outcomes that lead still wants to request
}

// crash ends the process. Its requests may still take effect.
func (c *coordinator) crash() {
	if !c.up {
		return
	}
	c.w.stats.LeadCrashes++
	c.w.logf("%s crashes", c.name)
	c.up = false
	c.stop()
	c.w.after(c.w.some(restartAfter), func() {
		c.up = true
		if c.w.etcd.leader == c {
			c.w.elect()
		}
	})
}

func (c *coordinator) stop() {
	c.gen++
	c.lead, c.busy, c.inputs, c.deciding, c.wanted = nil, false, nil, false, nil
}

// notice tells a coordinator that it was replaced, if it does not know yet.
func (c *coordinator) notice(gen int) {
	if c.gen == gen && c.up && c.w.etcd.leader != c {
		c.fence()
	}
}

// fence tells the Lead that the coordinator was replaced. Answers and ticks still reach the Lead,
// so that the checker notices if it continues.
func (c *coordinator) fence() {
	if c.lead == nil {
		c.stop()
		return
	}
	c.w.stats.Fenced++
	c.w.logf("%s learns that it was replaced", c.name)
	c.fenced, c.busy = true, false
	c.lead.Fenced()
	c.pump()
}

// startLeading recovers the round in flight, if there is one, and then begins new rounds.
func (c *coordinator) startLeading(token round.Token) {
	c.stop()
	if token != c.token {
		c.token = token
		c.settle(token)
	}
	c.fenced = false
	if rec := c.w.etcd.inFlight; rec != nil {
		l, err := round.RecoverLead(*rec, token, budgets)
		if errors.Is(err, round.ErrFenced) {
			return // a newer coordinator has taken over the round already
		}
		if err != nil {
			c.w.fail(err)
			return
		}
		c.w.stats.Recovered++
		c.w.logf("%s recovers %s, stored in phase %s", c.name, rec.Round, rec.Phase)
		c.drive(l, rec.Round)
		return
	}
	c.nextRound()
}

func (c *coordinator) nextRound() {
	gen := c.gen
	c.w.after(c.w.some(100), func() {
		if gen != c.gen || !c.up {
			return
		}
		if c.w.calm || int(c.w.etcd.epoch) >= c.w.cfg.Rounds {
			return
		}
		id := round.ID{Cluster: "c", Epoch: c.w.etcd.epoch + 1}
		members := c.members()
		options := round.Options{PauseBudget: pauseTicks, SkewBudget: skewTicks, Cut: round.Cut(c.w.rng.IntN(2))}
		if c.w.cfg.Kernel {
			options.Cut = round.CutBarrier
		}
		if c.w.chance(c.w.cfg.Final) {
			options.Cut, options.Stay = round.CutBarrier, stayTicks
			c.prolong(id.Epoch, c.token, members)
		}
		l, err := round.NewLead(round.LeadConfig{
			Round: id, Token: c.token, Members: members, Options: options, Budgets: budgets,
		})
		if err != nil {
			c.w.fail(err)
			return
		}
		c.drive(l, id)
		c.input(l.Begin)
	})
}

// members returns the members of the next round: usually all nodes, sometimes all but one.
func (c *coordinator) members() []round.NodeID {
	members := slices.Clone(c.w.names)
	if len(members) > 1 && c.w.rng.IntN(5) == 0 {
		i := c.w.rng.IntN(len(members))
		members = slices.Delete(members, i, i+1)
	}
	return members
}

func (c *coordinator) drive(l *round.Lead, id round.ID) {
	c.lead, c.id, c.deciding, c.wanted = l, id, false, nil
	gen := c.gen
	var ticking func()
	ticking = func() {
		if gen == c.gen && c.lead == l {
			c.input(l.Tick)
			c.w.after(tick-2+c.w.some(3), ticking)
		}
	}
	c.w.after(tick, ticking)
	c.pump()
}

func (c *coordinator) cancel() {
	if l := c.lead; l != nil {
		c.input(func() { l.Cancel("cancelled by the operator") })
	}
}

// input passes an input to the driver of the Lead.
func (c *coordinator) input(do func()) {
	if c.busy {
		c.inputs = append(c.inputs, do)
		return
	}
	do()
	c.pump()
}

func (c *coordinator) pump() {
	for c.lead != nil && !c.busy && c.w.err == nil {
		switch {
		case c.lead.HasReady():
			c.follow(c.lead.Ready())
		case c.lead.Over():
			c.w.logf("%s is through with %s", c.name, c.id)
			c.stop()
			if !c.fenced {
				c.startLeading(c.token)
			}
			return
		case len(c.inputs) > 0:
			do := c.inputs[0]
			c.inputs = c.inputs[1:]
			do()
		default:
			return
		}
	}
}

func (c *coordinator) follow(r round.LeadReady) {
	if c.fenced && (r.Persist != nil || r.Decide != round.OutcomeNone || len(r.Send) > 0) {
		c.w.fail(fmt.Errorf("I5: %s is fenced, but its Lead returns work: %+v", c.name, r))
		return
	}
	if r.Persist == nil {
		c.act(r)
		return
	}
	c.busy = true
	gen := c.gen
	c.w.after(c.w.some(10), func() {
		if gen != c.gen {
			return
		}
		stored := c.w.etcd.store(c.token, *r.Persist)
		if stored && r.Persist.Phase == round.PhasePrepare {
			cut := r.Persist.Options.Cut
			c.w.check.Begins(r.Persist.Round.Epoch, r.Persist.Token, r.Persist.Members, cut)
			c.w.logf("%s begins %s with %v, %s cut", c.name, r.Persist.Round, r.Persist.Members, cut)
		}
		c.w.after(c.w.some(5), func() {
			if gen != c.gen {
				return
			}
			c.busy = false
			if !stored {
				c.fence()
				return
			}
			c.act(r)
			c.pump()
		})
	})
}

func (c *coordinator) act(r round.LeadReady) {
	if r.Decide != round.OutcomeNone {
		c.wanted = append(c.wanted, r.Decide)
		c.decideNext()
	}
	for _, req := range r.Send {
		c.call(req)
	}
	if r.Done != nil {
		c.w.logf("%s: %s done, %s %s", c.name, c.id, r.Done.Outcome, r.Done.Reason)
		if r.Done.Outcome == round.OutcomeNone {
			c.w.stats.Undecided++
		} else {
			c.w.fail(c.w.check.Knows("operator", c.id.Epoch, r.Done.Outcome))
		}
	}
}

// decideNext asks the repository to create the outcome record. The record may be created much
// later, even after the coordinator has crashed, and the answer may be lost.
func (c *coordinator) decideNext() {
	if c.deciding || len(c.wanted) == 0 {
		return
	}
	want := c.wanted[0]
	c.wanted = c.wanted[1:]
	c.deciding = true
	gen, l, id := c.gen, c.lead, c.id
	answer := func(do func()) {
		if gen == c.gen && c.lead == l {
			c.deciding = false
			c.input(do)
			if gen == c.gen && c.lead == l {
				c.decideNext()
			}
		}
	}
	if c.w.chance(c.w.cfg.StoreLoss) {
		applied := c.w.rng.IntN(3)
		if applied > 0 {
			c.w.after(c.w.some(Time(applied)*60), func() { c.w.decide(c.name+" (unheard)", id, want) })
		}
		c.w.after(c.w.some(60), func() { answer(func() { l.DecideFailed("no answer") }) })
		return
	}
	if want == round.Committed && c.w.chance(c.w.cfg.StepFailure) {
		c.w.after(c.w.some(30), func() { answer(func() { l.DecideRefused("full") }) })
		return
	}
	c.w.after(c.w.some(30), func() {
		o := c.w.decide(c.name, id, want)
		c.w.after(c.w.some(10), func() {
			answer(func() { l.Decided(o) })
		})
	})
}

// call delivers a request to a member, and its answer to the Lead, over a network that loses,
// duplicates and delays both. The Lead always gets a result, and late answers reach it as well.
func (c *coordinator) call(req round.Request) {
	w := c.w
	if w.etcd.token == c.token && (w.etcd.inFlight == nil || w.etcd.inFlight.Round != req.Round) {
		w.fail(fmt.Errorf("I2: %s sends %s before the round is stored", c.name, req))
	}
	gen, l := c.gen, c.lead
	answered := false
	result := func(r round.Reply) {
		if gen == c.gen && c.lead == l {
			answered = true
			c.input(func() { w.fail(l.Step(r)) })
		}
	}
	n := w.nodes[req.To]
	back := func(r round.Reply) {
		if n.isCutOff() {
			return
		}
		for range w.copies() {
			w.after(w.delay(), func() { result(r) })
		}
	}
	for range w.copies() {
		w.after(w.delay(), func() { n.serve(req, back) })
	}
	w.after(callTimeout, func() {
		if !answered {
			result(round.Reply{Call: req.Call, Round: req.Round, From: req.To, Result: round.ResultUnanswered})
		}
	})
}

// copies returns how many copies of a message arrive.
func (w *world) copies() int {
	switch {
	case w.chance(w.cfg.CallLoss):
		return 0
	case w.chance(w.cfg.CallDouble):
		return 2
	default:
		return 1
	}
}

// delay returns the delay of a message: usually short, sometimes longer than a whole round.
func (w *world) delay() Time {
	if w.chance(w.cfg.CallDouble / 2) {
		return w.some(1500)
	}
	return w.some(10)
}
