package trial

import (
	"context"
	"fmt"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/internal/plural"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

// CrashCheck is the name of the check that every trial has.
const CrashCheck = "no guest crashes"

// settleTime is how long a busy node may take to report that a guest runs.
const settleTime = 10 * time.Second

const allow = `; if that is planned, name it in "may-end"`

// guestStates has what the nodes say about the guests, by their names.
type guestStates map[string]*api.GuestStatus

func (s Stage) guestStates(ctx context.Context) (guestStates, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	cluster, err := s.Operator.GetCluster(ctx, &api.GetClusterRequest{Name: s.Cluster})
	states := guestStates{}
	for _, g := range cluster.GetGuests() {
		states[g.GetName()] = g
	}
	return states, err
}

func (v *visit) guestsAtFirst(ctx context.Context) guestStates {
	states, err := v.guestStates(ctx)
	if err != nil {
		v.lose(oneLine("the state of the guests is unknown: " + err.Error()))
	}
	return states
}

// lose notes a mishap that is not the guests' fault.
func (v *visit) lose(reason string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.facts.Lost = append(v.facts.Lost, reason)
}

func crashed(g *api.GuestStatus) bool {
	return g.GetEnding() == api.GuestEnding_GUEST_ENDING_PANICKED ||
		g.GetEnding() == api.GuestEnding_GUEST_ENDING_HUNG && !g.GetMemory().GetDamaged()
}

// settled reports whether a guest's state will not change by itself.
func settled(g *api.GuestStatus) bool {
	state := g.GetState()
	return state == api.GuestState_GUEST_STATE_RUNNING || state == api.GuestState_GUEST_STATE_DEAD || g.GetHeld() ||
		crashed(g)
}

// accountForGuests notes each guest that has ended or booted other than by a fault.
func (c *course) accountForGuests(ctx context.Context) {
	var now guestStates
	var err error
	patience := time.Now().Add(settleTime)
	_ = wait.Backoff(ctx, firstPause, longestPause, func() (bool, error) { // the caller looks at ctx
		now, err = c.guestStates(ctx)
		unsettled := slices.ContainsFunc(c.Guests, func(guest string) bool { return !settled(now[guest]) })
		return !unsettled || time.Now().After(patience), nil
	})
	if err != nil {
		c.lose(oneLine("the state of the guests is unknown: " + err.Error()))
		return
	}
	var mayEnd []string
	if c.File.MayEnd != nil {
		mayEnd = c.File.MayEnd.Candidates(c.Guests)
	}
	announced := c.announcements(ctx)
	for _, guest := range c.Guests {
		a := announced[guest]
		if n := len(a.restarts); n > 0 {
			c.note(time.Now(), outcome.Event{
				Kind: outcome.ConsoleEvent, Guest: guest, Text: plural.Count(n, "restart") + " so far: " + a.restarts[0],
			})
		}
		switch planned := slices.Contains(mayEnd, guest); {
		case a.failed != "" && !planned:
			c.noteCrash(guest, a.failed)
		case a.broken != "" && (!planned || c.hasFailed()):
			c.lose(fmt.Sprintf("Fermata could not set up the container %s: %s", guest, a.broken))
		case a.completed && !planned && slices.Contains(c.File.Lasting, guest):
			c.doubt("the program of " + guest + " has ended with status 0" + allow)
		default:
			c.accountFor(guest, c.before[guest], now[guest], planned)
		}
	}
}

func (c *course) noteCrash(guest, why string) {
	at := c.note(time.Now(), outcome.Event{
		Kind: outcome.CheckEvent, Guest: guest, Text: CrashCheck + ": " + why, Verdict: outcome.Fail,
	}).AtUS
	failed := outcome.Check{Name: CrashCheck, Guest: guest, Verdict: outcome.Fail, Reason: why, AtUS: at}
	c.facts.Crashed = true
	c.facts.Checks = slices.Insert(c.facts.Checks, 0, failed) // it explains the others
}

func (c *course) accountFor(guest string, before, now *api.GuestStatus, mayEnd bool) {
	const dead = api.GuestState_GUEST_STATE_DEAD
	poweredOff := now.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF
	why := oneLine(now.GetReason())
	switch {
	case before.GetEpoch() != 0 && now.GetEpoch() != 0 && before.GetEpoch() != now.GetEpoch():
		c.lose("somebody else has restarted the cluster")
	case before.GetState() == dead && !crashed(before): // in the checkpoint already
	case !settled(now) && why == "":
		c.lose(fmt.Sprintf("guest %s is gone, or its node does not answer", guest))
	case !settled(now) || now.GetState() == dead && !crashed(now) && !poweredOff:
		c.lose(fmt.Sprintf("guest %s does not run: %s", guest, why))
	case mayEnd:
	case crashed(now):
		c.noteCrash(guest, why)
	case poweredOff:
		c.doubt("guest " + guest + " has powered itself off" + allow)
	case now.GetResets().GetCount() > before.GetResets().GetCount()+c.resetsOf(guest):
		c.doubt("guest " + guest + " has booted again" + allow)
	}
}

// resetsOf returns how many resets of a guest the faults explain. In a QEMU that was started from a checkpoint, the
// firmware answers a reset with one of its own.
func (c *course) resetsOf(guest string) (n uint64) {
	if c.down == guest {
		n++
	}
	for _, s := range c.strikes {
		if s.boots() && slices.Contains(s.report.Guests, guest) {
			n += 2
		}
	}
	return n
}
