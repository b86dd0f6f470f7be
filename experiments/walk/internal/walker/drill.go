package walker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/wait"
)

// Drill is a fixed series of commands and faults on CephFS. Unlike in a move, a fault excuses nothing: each command
// has one right result. A drill needs two nodes and two guests.
type Drill string

// The drills.
const (
	CountRequests Drill = "count-requests" // fills the rows CheckpointRequests and RestartRequests of Tally.Seen
	FrozenServer  Drill = "frozen-server"
	KilledServer  Drill = "killed-server"
	EvictedClient Drill = "evicted-client"
	OverQuota     Drill = "over-quota"
)

// The requests that have reached the metadata server, by type.
const (
	CheckpointRequests = "requests of a checkpoint"
	RestartRequests    = "requests of a restart"
)

var drills = map[Drill]func(*act) error{
	CountRequests: (*act).countRequests,
	FrozenServer:  outage((*act).freezeServer).outlast,
	KilledServer:  outage((*act).killServer).outlast,
	EvictedClient: (*act).loseClient,
	OverQuota:     (*act).exceedQuota,
}

func (w *walker) drill(ctx context.Context) error {
	w.log("DRILL %s", w.Drill)
	a := w.alone(ctx, original)
	return unexcused(a.inTurn(a.takePlain, a.swap, func() error { return drills[w.Drill](a) }))
}

// inTurn comes to rest after each part, and has the guests check all that they have, and change some of it.
func (a *act) inTurn(parts ...func() error) error {
	for _, part := range parts {
		if err := part(); err != nil {
			return err
		}
		if err := a.restAfter(a.ctx, guest.Check|guest.Scribble); err != nil {
			return err
		}
	}
	return nil
}

func (a *act) takePlain() error { return a.take() }

// swap restarts the newest checkpoint with the first guest on the other node, and the second not beside it.
func (a *act) swap() error {
	first, second := a.rig.Nodes[0].Name, a.rig.Nodes[1].Name
	if a.clusterNamed(a.cluster).GetGuests()[0].GetNode() == first {
		first, second = second, first
	}
	if err := a.stop(a.cluster); err != nil {
		return err
	}
	return a.restore("restart", "", fmt.Sprintf("--eager --on g1=%s,g2=%s", first, second))
}

func (a *act) pruneToOne() error {
	a.note(func(t *turn) { t.Rules = append(t.Rules, model.Rule{KeepLast: 1}) })
	return a.run("repo prune --keep-last 1")
}

// countRequests counts a checkpoint that has predecessors on the same nodes, and a restart on other nodes.
func (a *act) countRequests() error {
	// The count includes what the daemons do after they have answered. Nodes search for packs 2 s after a restart.
	const aftermath = 6 * time.Second
	counted := func(row string, part func() error) func() error {
		return func() error {
			requests, err := a.rig.Ceph.Count(func() error { return cmp.Or(part(), wait.For(a.ctx, aftermath)) })
			a.log("  %s: %v", row, requests)
			a.note(func(*turn) { a.tally.Seen[row] = requests })
			return err
		}
	}
	return a.inTurn(a.takePlain, a.takePlain, counted(CheckpointRequests, a.takePlain), counted(RestartRequests, a.swap))
}

// outlast lets checkpoints, a restart and a prune wait for the metadata server. Each must then succeed.
func (o outage) outlast(a *act) error {
	through := func(part func() error) func() error {
		return func() error {
			undo, err := o(a)
			if err != nil {
				return err
			}
			return a.keepWaiting(inBackground(part), undo)
		}
	}
	midPack := func() error {
		for range maxRepeats { // a busy machine may let the moment pass
			done := inBackground(a.takePlain)
			over := func() (bool, error) { return len(done) > 0 || a.writesPack(), nil }
			if err := wait.Until(a.ctx, time.Millisecond, over); err != nil {
				return errors.Join(err, <-done)
			}
			if len(done) > 0 {
				if err := <-done; err != nil {
					return err
				}
				continue
			}
			undo, err := o(a)
			if err != nil {
				return errors.Join(err, <-done)
			}
			if err := a.keepWaiting(done, undo); !errors.Is(err, errNotHit) {
				return err
			}
		}
		return errNotHit
	}
	return a.inTurn(through(a.takePlain), through(a.swap), midPack, through(a.pruneToOne), a.swap)
}

var errNotHit = errors.New("the command has not needed the metadata server")

func inBackground(part func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- part() }()
	return done
}

// keepWaiting ends an outage after a while, and returns the result of the command that has waited.
func (a *act) keepWaiting(done <-chan error, undo rig.Undo) error {
	// It is longer than a lease, and shorter than the 15 s after which the monitor gives up on a server.
	const length = 8 * time.Second
	err := wait.For(a.ctx, length)
	early := len(done) > 0
	a.log("  the fault ends")
	if err := cmp.Or(err, undo(), <-done); err != nil || !early {
		return err
	}
	return errNotHit
}

// writesPack reports whether an agent has an unfinished pack open.
func (a *act) writesPack() bool {
	return slices.ContainsFunc(a.rig.Nodes, func(n *rig.Host) bool {
		return slices.ContainsFunc(n.OpenFiles(), func(file string) bool { return strings.HasSuffix(file, ".pack.tmp") })
	})
}

// mustFail runs a command once, and wants it to end with one of these exit statuses.
func (a *act) mustFail(line string, statuses ...int) (took time.Duration, _ error) {
	rep, err := a.callOnce(command{line: line})
	if r, refused := errors.AsType[*excuse.Refusal](err); refused && slices.Contains(statuses, r.Status) {
		return rep.span.To.Sub(rep.span.From), nil
	} else if refused || err == nil {
		return 0, model.FailedStep.Found("fermata %s must end with an exit status of %v, but: %v", line, statuses, err)
	}
	return 0, err
}

// loseClient evicts the head, and then a node. Checkpoints must fail promptly, until the host has a new mount.
func (a *act) loseClient() error {
	for _, h := range a.rig.Hosts()[:2] {
		statuses := []int{excuse.StatusUnavailable}
		if h != a.rig.Head { // a round may have begun
			statuses = append(statuses, excuse.StatusAborted)
		}
		err := a.inTurn(func() error {
			remount, err := a.evict(h)
			if err != nil {
				return err
			}
			for range 2 { // for the second, the coordinator may have heard of it
				took, err := a.mustFail("checkpoint "+a.cluster, statuses...)
				if err != nil {
					return err
				}
				if took > a.patience()/4 {
					return model.Stuck.Found("with %s evicted, a checkpoint has failed only after %s", h.Name, took)
				}
			}
			err = remount()
			a.disturbed = time.Now() // a daemon may take some seconds to notice
			return err
		}, a.takePlain, a.swap)
		if a.disturbed = (time.Time{}); err != nil {
			return err
		}
	}
	return nil
}

// exceedQuota halves the room. Restarts must work, and deleting must free space, although no byte can be written.
func (a *act) exceedQuota() error {
	ceph := a.rig.Ceph
	halve := func() error {
		used, err := ceph.Used(".")
		if err := cmp.Or(err, ceph.SetQuota(used/2)); err != nil {
			return err
		}
		if err := a.await(a.ctx, model.Stuck, func() error { return a.rig.FeelsQuota(a.ctx) }); err != nil {
			return err
		}
		_, err = a.mustFail("checkpoint "+a.cluster, excuse.StatusNoSpace)
		return err
	}
	frees := func(what string, part func() error) func() error {
		return func() error {
			before, err := ceph.Used("packs") // without the reserve
			if err := cmp.Or(err, part()); err != nil {
				return err
			}
			after, err := ceph.Used("packs")
			if a.log("  the packs had %d bytes, and have %d", before, after); err == nil && after >= before {
				return model.FailedStep.Found("over the quota, %s has freed no pack", what)
			}
			return err
		}
	}
	deleteNewest := func() error { return a.delete(a.stable()[len(a.stable())-1].ID) }
	// Compaction needs room. So the prune gets checkpoints on which none builds, and whose packs can go whole.
	// It takes several, because guests that are rolled back write some of the same pages again.
	backToFirst := func() error { return a.restore("rollback", a.stable()[0].ID, "--eager") }
	return a.inTurn(a.takePlain, a.takePlain, a.takePlain, backToFirst, a.takePlain, a.takePlain, halve,
		frees("checkpoints delete", deleteNewest), frees("repo prune", a.pruneToOne), a.swap,
		func() error { return ceph.SetQuota(0) }, a.takePlain, a.swap)
}
