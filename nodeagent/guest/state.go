package guest

import (
	"fmt"
	"slices"
)

// guestState is what the agent knows about a guest. The pauses of a round are not part of it.
type guestState int

const (
	unlisted guestState = iota // not in its cluster yet, or destroyed
	creating                   // its memory counts as used, but others do not see it
	healthy                    // complete, and no problem is known
	stalled                    // complete, but a disk error or a failure has stopped it
	ended                      // complete, but it has ended by itself
	lost                       // out of reach or partly destroyed; it may still run
	dead                       // lost, and it has ended by itself
	finished                   // it has powered off, and only its disks are left; see finished.go
)

// guestStates has the name of each state and the states that may follow it. A guest that Recover
// finds skips creating. A destruction that has failed may be repeated.
var guestStates = [...]struct {
	name string
	next []guestState
}{
	unlisted: {"unlisted", []guestState{creating, healthy, lost, dead, finished}},
	creating: {"creating", []guestState{healthy, lost, finished}},
	healthy:  {"healthy", []guestState{stalled, ended, lost, finished}},
	stalled:  {"stalled", []guestState{stalled, healthy, ended, lost, finished}},
	ended:    {"ended", []guestState{dead}},
	lost:     {"lost", []guestState{lost, unlisted}},
	dead:     {"dead", []guestState{dead, unlisted}},
	finished: {"finished", []guestState{dead}},
}

// String returns the name of the state.
func (s guestState) String() string { return guestStates[s].name }

// allows reports whether next may follow s.
func (s guestState) allows(next guestState) bool { return slices.Contains(guestStates[s].next, next) }

// move changes the state of a guest. It panics if guestStates does not allow that.
//
// Preconditions: the caller holds c.mu.
func (c *Cluster) move(g *Guest, to guestState) {
	if !g.state.allows(to) {
		panic(fmt.Sprintf("guest %s of cluster %s is %s and cannot become %s", g.Spec.Name, c.Name, g.state, to))
	}
	g.state, g.stall = to, nil
	g.incarnation.begin(c)
	var more int64
	if listed := c.guests[g.Spec.Name]; listed != nil {
		more -= int64(listed.Spec.MemoryBytes)
	}
	if to == unlisted {
		g.incarnation.end(g.Machine)
		delete(c.guests, g.Spec.Name)
	} else {
		c.guests[g.Spec.Name] = g
		more += int64(g.Spec.MemoryBytes)
	}
	c.memory.set(c.memory.guests+more, c.memory.kept)
}

// isComplete reports whether the guest has a Machine that everybody may use.
func (s guestState) isComplete() bool { return s == healthy || s == stalled || s == ended }

// isResident reports whether checkpoints of the cluster need the guest.
func (s guestState) isResident() bool { return s.isComplete() || s == finished }

// isLost reports whether the guest has lost its machine.
func (s guestState) isLost() bool { return s == lost || s == dead || s == finished }

// clusterState says whether this agent has let a cluster's guests run, and whether the cluster has a
// member in rounds. A new cluster becomes active by way of created, a recovered one by way of
// released.
type clusterState string

const (
	idle     clusterState = "idle"     // no member, and the agent has not let the guests run
	created  clusterState = "created"  // the member refuses rounds until the guests run
	released clusterState = "released" // the guests run, but there is no member
	active   clusterState = "active"   // the guests run, and only the member pauses and resumes them
)

// clusterEvent changes the state of a cluster.
type clusterEvent string

const (
	joinRounds  clusterEvent = "join rounds"
	leaveRounds clusterEvent = "leave rounds"
	letRun      clusterEvent = "let its guests run"
	reset       clusterEvent = "be reset"
)

// clusterStates has the events that each state allows, and the states that they lead to.
var clusterStates = map[clusterState]map[clusterEvent]clusterState{
	idle:     {joinRounds: created, letRun: released, reset: idle},
	created:  {leaveRounds: idle, letRun: active, reset: created},
	released: {joinRounds: active, reset: idle},
	active:   {leaveRounds: released, reset: created},
}

// apply changes the state of the cluster. It panics if clusterStates does not allow the event.
//
// Preconditions: the caller holds c.mu.
func (c *Cluster) apply(e clusterEvent) {
	next, ok := clusterStates[c.state][e]
	if !ok {
		panic(fmt.Sprintf("cluster %s is %s and cannot %s", c.Name, c.state, e))
	}
	c.state = next
}

func (s clusterState) hasMember() bool { return s == created || s == active }

func (s clusterState) isRunning() bool { return s == released || s == active }
