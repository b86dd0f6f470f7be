package nodeadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/operation"
	"fermata/coordinator/record"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// lookEvery is the pause between two looks at a cluster that is busy, or has been saved.
const lookEvery = 200 * time.Millisecond

// evacuation is a drain with a deadline. It saves and stops all clusters of a node at once. The keeper restarts them,
// so that needs neither the caller nor this leader.
type evacuation struct {
	Admin
	node     string
	deadline time.Time
	progress operation.Progress

	cost time.Duration // of the stable checkpoints of all these clusters, which share the node; set by run
}

func (e evacuation) run(ctx context.Context, report *api.DrainReport) error {
	begun := e.Operations.CopyingTo(e.node) // first, because a round that ends meanwhile is in the records
	all, unread := e.Store.Clusters(ctx)
	if unread != nil && len(all) == 0 {
		return unread
	}
	var own, held []store.Cluster
	for _, c := range all {
		switch {
		case e.needsNode(c) && (!isOver(c) || c.Waits()):
			own = append(own, c)
			if s, err := spec.Stored(c.Name, c.Spec); err == nil && !c.AtRest() {
				e.cost += schedule.Cost(c, s, schedule.ReadsAll(c)).Bound()
			}
		case holdsParts(c, e.node), begun[c.Name] != nil:
			held = append(held, c)
		}
	}
	report.Clusters, report.Parts = make([]*api.DrainedCluster, len(own)), make([]*api.DrainedCluster, len(held))
	limited, cancel := context.WithDeadlineCause(ctx, e.deadline, fault.New(fault.Deadline, "the node's time is over"))
	defer cancel()
	var work sync.WaitGroup
	for i, c := range own {
		work.Go(func() { report.Clusters[i] = e.clear(limited, c) })
	}
	for i, c := range held {
		work.Go(func() { report.Parts[i] = e.handOn(limited, c, begun[c.Name], e.node, e.progress) })
	}
	work.Wait()
	report.Parts = slices.DeleteFunc(report.Parts, func(entry *api.DrainedCluster) bool { return entry == nil })
	if ctx.Err() != nil {
		return fault.Wrap(fault.Aborted, context.Cause(ctx),
			"cancelled; the node stays cordoned, and clusters that were saved go on when there is room")
	}
	if unread != nil {
		report.Clusters = append(report.Clusters, drained("(unknown)", nil, unread))
	}
	return nil
}

// isOver reports whether the guests of a cluster have ended, or should have.
func isOver(c store.Cluster) bool {
	return c.AtRest() || !life.MayHaveGuests(c)
}

// needsNode reports whether a cluster has guests on the node. A job ends with any of its nodes.
func (e evacuation) needsNode(c store.Cluster) bool {
	return len(c.GuestsOn(e.node)) > 0 || c.Job.Runs() && slices.Contains(e.Nodes.Hosting(c.Job.API()), e.node)
}

func (e evacuation) say(format string, args ...any) {
	e.progress(&api.Event{Step: stepDrain, Node: e.node, Text: fmt.Sprintf(format, args...)})
}

// clear takes a cluster off the node, unless somebody else does. c is its record at the beginning of the drain.
func (e evacuation) clear(ctx context.Context, c store.Cluster) *api.DrainedCluster {
	name := c.Name
	entry := e.exempt(ctx, c)
	if entry == nil {
		entry = e.park(ctx, c)
	}
	if entry.GetProblem() != "" {
		e.say("%scluster %s: %s", api.WorkAtRisk, name, entry.GetProblem())
	}
	if entry.GetCheckpointId() != "" {
		return entry
	}
	now, err := e.Store.Cluster(e.Term.Context(), name)
	switch {
	case err != nil:
	case holdsParts(now, e.node): // its newest work is only there
		stable := e.drainParts(ctx, name, e.progress)
		entry.CheckpointId, entry.Problem = stable.GetCheckpointId(), cmp.Or(entry.GetProblem(), stable.GetProblem())
	case entry.GetProblem() != "" && now.Checkpoints.Last.After(c.Checkpoints.Last):
		entry.Problem += fmt.Sprintf("; another checkpoint has become durable meanwhile, with its work up to %s",
			now.Checkpoints.Last.UTC().Format(time.RFC3339))
	}
	return entry
}

// exempt returns the entry of a cluster that is not to be stopped, and otherwise nil.
func (e evacuation) exempt(ctx context.Context, c store.Cluster) *api.DrainedCluster {
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return drained(c.Name, nil, err)
	}
	adopted := slices.IndexFunc(s.Guests, func(g spec.Guest) bool { return g.Adopt != "" })
	launchedHere := func(g spec.Guest) bool { return g.Adopt == "" && c.Assignments[g.Name] == e.node }
	switch {
	case e.finished(c):
		return &api.DrainedCluster{Name: c.Name, Left: poweredOff}
	case adopted < 0:
		return nil
	case !slices.ContainsFunc(s.Guests, launchedHere):
		return &api.DrainedCluster{Name: c.Name, Left: "its guests on the node are adopted, and are left to their owner"}
	}
	taken, err := e.save(ctx, c.Name)
	entry := drained(c.Name, taken, err)
	if err == nil {
		entry.Problem = fmt.Sprintf("it was saved, but runs on, because guest %s is adopted", s.Guests[adopted].Name)
	}
	return entry
}

// save takes an ordinary checkpoint of a cluster when it is free.
func (e evacuation) save(ctx context.Context, name string) (*api.Checkpoint, error) {
	ladder, leave := e.Ladders.Join(name, e.deadline)
	defer leave()
	var result *api.Event
	tell := sync.OnceFunc(func() { e.say("cluster %s has to wait: another command or checkpoint is in progress", name) })
	err := wait.Until(ctx, lookEvery, func() (_ bool, err error) {
		o := life.Outlook{Left: time.Until(ladder.Deadline(time.Now())), Stable: e.cost}
		if e.Term.Blocked(name) || o.Spares(e.Operations.InBackground(name)) || !ladder.Shared.Turn.TryLock() {
			tell()
			return false, nil
		}
		defer ladder.Shared.Turn.Unlock()
		result, err = e.Operations.Checkpoint(ctx, &api.CheckpointRequest{Cluster: name}, e.progress)
		return true, err
	})
	return result.GetCheckpoint(), err
}

// park saves and stops a cluster when it is free, and reports what becomes of it.
func (e evacuation) park(ctx context.Context, before store.Cluster) *api.DrainedCluster {
	ladder, leave := e.Ladders.Join(before.Name, e.deadline)
	name, r := before.Name, &rescue{evacuation: e, ladder: ladder}
	var c store.Cluster
	var taken *api.Checkpoint
	var last error
	var told sync.Once
	busy := func(why string) {
		last = fault.New(fault.Busy, "%s", why)
		told.Do(func() { e.say("cluster %s has to wait: %s", name, why) })
	}
	err := wait.Until(ctx, lookEvery, func() (_ bool, err error) {
		if c, err = e.Store.Cluster(ctx, name); err != nil {
			last = cmp.Or(last, err)
			return errors.Is(err, store.ErrNotFound), nil
		}
		switch state := life.Of(c); {
		case state.Changing():
			busy("it is " + string(state))
		case isOver(c), !e.needsNode(c), e.finished(c):
			last = nil
			return true, nil
		case time.Now().Before(r.due):
		case !ladder.Shared.Turn.TryLock():
			busy("the drain of another node is still saving it")
		default:
			defer ladder.Shared.Turn.Unlock()
			if e.Term.Blocked(name) {
				busy(cmp.Or(e.Term.Claimed(name), "another command") + " is in progress")
				break
			}
			outlook, again := r.outlook(ctx, c), false
			if outlook.Spares(e.Operations.InBackground(name)) {
				busy("another checkpoint is in progress, and may save more than a new one")
				break
			}
			taken, again, last = r.try(ctx, c, outlook)
			return !again, nil
		}
		return false, nil
	})
	leave() // the cluster may run again before this drain ends, and its next nodes have their own time
	if err = cmp.Or(last, err); err != nil {
		c, _ = e.Store.Cluster(e.Term.Context(), name)
	}
	switch {
	case taken == nil && e.finished(c) && e.needsNode(c):
		return &api.DrainedCluster{Name: name, Left: poweredOff}
	case err != nil && !c.Waits(): // a stop that has failed on some node leaves the cluster waiting all the same
		return drained(name, nil, fmt.Errorf("not saved: %w", err))
	case err == nil && taken != nil && !taken.GetStopped():
		return runsOn(name, taken)
	}
	entry := drained(name, taken, nil)
	entry.Warnings = slices.DeleteFunc(entry.Warnings, func(w string) bool { return w == life.WaitNotice(e.node) })
	if err != nil {
		entry.NotFinal = text.OneLine(err)
	}
	epoch := cmp.Or(taken.GetEpoch(), c.Waiting.Checkpoint)
	if epoch == 0 && life.Of(c).Up() { // another command has moved it
		epoch = c.Lineage.Origin
	}
	if epoch == 0 {
		entry.Left = elsewhere
		return entry
	}
	entry.CheckpointId = record.ID(name, epoch)
	if taken == nil && err == nil { // the drain of another node has taken it
		ran := e.Operations.WasFinal(ctx, before, epoch)
		if entry.Final = ran == nil; ran != nil {
			entry.NotFinal = text.OneLine(ran)
		}
	}
	e.follow(ctx, entry, epoch)
	return entry
}

const (
	// jobPatience is how long a job gets to notice that its cluster was saved. That of an earlier release does not.
	jobPatience = 30 * time.Second
	// requeueTime is how long it then needs its node, to requeue itself.
	requeueTime = 8 * time.Second
)

// follow completes the entry of a cluster that was saved. It waits until the checkpoint is durable, and the cluster
// runs or has found no room, but not until the very end of the node's time.
func (e evacuation) follow(ctx context.Context, entry *api.DrainedCluster, epoch uint64) {
	ctx, cancel := context.WithTimeout(ctx, time.Until(e.deadline)*9/10)
	defer cancel()
	entry.Waiting = "its record cannot be read"
	var begun time.Time // of the checkpoint, if it was seen in the tiers
	var last store.Cluster
	saved := time.Now()
	attempted := saved // when the cluster's job was last seen running
	// The entry says how far the cluster has come if the time is up.
	_ = wait.Until(ctx, lookEvery, func() (bool, error) {
		c, err := e.Store.Outline(e.Term.Context(), entry.GetName())
		if err != nil {
			return errors.Is(err, store.ErrNotFound), nil
		}
		last = c
		if k, transient := c.Tier.Find(epoch); transient && begun.IsZero() {
			begun = k.Begun
			e.say("cluster %s is saved as %s, which is not durable yet", c.Name, entry.GetCheckpointId())
		}
		entry.NotDurable = c.Checkpoints.Last.Before(begun)
		settled := true
		switch {
		case life.Of(c).Up() && c.Since > epoch:
			entry.Waiting = ""
		case c.Tier.Lost.Epoch == epoch:
			entry.Waiting, entry.Problem = "", "its checkpoint was lost before it was durable"
			return true, nil
		case c.Job.ID != "":
			if c.Waits() {
				attempted = time.Now()
			}
			entry.Waiting = "it goes on when its job is requeued"
			settled = time.Since(attempted) > requeueTime || time.Since(saved) > jobPatience
		case !c.Waits():
			entry.Waiting, entry.Problem = "", "it was saved, but does not go on: "+cmp.Or(c.Reason, "it was stopped")
		default:
			entry.Waiting, settled = cmp.Or(c.Waiting.Reason, "it is being restarted"), c.Waiting.Reason != ""
		}
		return settled && !entry.GetNotDurable(), nil
	})
	if !entry.GetNotDurable() || entry.GetWaiting() == "" { // or it runs again, or has another problem
		return
	}
	if other := e.strandedWith(last, e.node); other != "" { // the checkpoint had begun before one of the cordons
		entry.Problem = fmt.Sprintf("its checkpoint is not durable yet, and a part is only on this node and on %s, "+
			"which is cordoned or lost", other)
	}
}
