package operation

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/deploy"
	"fermata/coordinator/record"
	"fermata/coordinator/recovery"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// restart is the operation that restarts a cluster from a checkpoint.
type restart struct {
	raising
	req    *api.RestartRequest
	from   uint64 // epoch of the requested checkpoint; 0: the newest intact one
	newest uint64 // newest epoch to consider if from is 0; 0: no limit
	oldest uint64 // likewise

	candidates []uint64 // epochs still to try, in order
	source     *source  // set by plan
	suspects   []uint64 // epochs of all checkpoints found damaged
	skipped    []string // newer checkpoints found damaged
	damage     error    // error of the last of them
}

// source is a checkpoint that looks intact, with a placement for its guests.
type source struct {
	spec   *spec.Spec
	target target
	disks  map[string][]*api.DiskReport // by guest
	taken  time.Time
}

// Restart restarts a cluster from a checkpoint. It needs only the repository: if the store
// does not know the cluster, Restart creates it from the specification in the manifest.
func (r *Runner) Restart(ctx context.Context, req *api.RestartRequest, p Progress) (*api.Event, error) {
	o, err := r.restarting(req, p)
	if err != nil {
		return nil, err
	}
	if req.GetDryRun() {
		return o.rehearse(ctx)
	}
	return r.doOnce(ctx, store.Restart, o.cluster, req.GetRequestId(), o)
}

func (r *restart) screen(ctx context.Context) (err error) {
	if r.req.GetRollback() || r.Term.Claimed(r.cluster) == "" {
		return nil
	}
	if r.seen, err = r.Nodes.InventoryFor(ctx, r.cluster, nil); err != nil {
		return err
	}
	return r.checkIdle(ctx)
}

// answer reports the checkpoint and the present placement. The rest of the first report was not stored.
func (r *restart) answer(_ context.Context, c store.Cluster, done store.Completion) (*api.Event, error) {
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return nil, err
	}
	report := r.report(&source{spec: s, target: target{Layout: assign.Layout{Where: c.Assignments}, checkpoint: done.Checkpoint}})
	report.Warnings = []string{"the restart succeeded, but its report was lost; see fermata operations show " + done.ID}
	return &api.Event{Result: &api.Event_Restart{Restart: report}}, nil
}

// Move ends the guests of a cluster and places them anew, from its newest checkpoint. It uses none that is
// older than oldest.
func (r *Runner) Move(ctx context.Context, cluster string, oldest uint64, p Progress) (*api.Event, error) {
	o, err := r.restarting(&api.RestartRequest{Cluster: cluster, Rollback: true}, p)
	if err != nil {
		return nil, err
	}
	o.oldest = oldest
	return r.do(ctx, store.Restart, cluster, "", &conditional{restart: o, holds: func(c store.Cluster) bool { return c.Since < oldest }})
}

// rehearse does a dry run. It changes nothing, so it does not claim the cluster.
func (r *restart) rehearse(ctx context.Context) (*api.Event, error) {
	end, err := r.Term.UsePacks(ctx, term.Work{Text: "dry run for cluster " + r.cluster, Cluster: r.cluster})
	if err != nil {
		return nil, err
	}
	defer end()
	if err := r.choose(ctx); err != nil {
		return nil, r.failed(ctx, err)
	}
	return &api.Event{Result: &api.Event_Restart{Restart: r.report(r.source)}}, nil
}

func (r *Runner) restarting(req *api.RestartRequest, p Progress) (*restart, error) {
	from, err := record.ParseFrom(req.GetCluster(), req.GetFrom())
	if err != nil {
		return nil, err
	}
	return &restart{req: req, from: from, raising: raising{
		Runner: r, kind: store.Restart, cluster: req.GetCluster(), request: req, stepClock: req.GetStepClock(),
		readData: req.GetReadData() || req.GetDryRun(), p: p, begun: time.Now(),
	}}, nil
}

// reviveRestart continues a restart that another coordinator began. It uses the checkpoint
// that was chosen then. If that proves damaged and the operator named none, it tries older
// ones.
func (r *Runner) reviveRestart(rec store.Operation) (operation, error) {
	req := &api.RestartRequest{}
	in, err := decodeIntent(rec, req)
	if err != nil {
		return nil, err
	}
	o, err := r.restarting(req, quiet)
	if err != nil {
		return nil, err
	}
	o.newest, o.oldest = in.Checkpoint, in.Oldest
	o.resume(rec, in)
	return o, nil
}

func (r *restart) recover(ctx context.Context) error {
	return r.carryOn(ctx, func(ctx context.Context) error {
		if err := r.plan(ctx); err != nil {
			return err
		}
		_, err := r.run(ctx)
		return err
	})
}

func (r *restart) plan(ctx context.Context) error {
	err := r.failed(ctx, r.choose(ctx))
	if err != nil { // otherwise run records the damage
		r.recordDamage(ctx)
	}
	return err
}

func (r *restart) choose(ctx context.Context) (err error) {
	if err := r.Archive.CheckOwner(ctx); err != nil {
		return err
	}
	if r.candidates, err = r.epochs(ctx); err != nil {
		return err
	}
	if r.seen, err = r.Nodes.InventoryFor(ctx, r.cluster, r.req.GetNodes()); err != nil {
		return err
	}
	if err := r.checkIdle(ctx); err != nil {
		return err
	}
	if err := r.checkFenceable(ctx); err != nil {
		return err
	}
	return r.next(ctx)
}

// next chooses the first candidate that looks intact and that the nodes can restore.
func (r *restart) next(ctx context.Context) error {
	for len(r.candidates) > 0 {
		epoch := r.candidates[0]
		r.candidates = r.candidates[1:]
		src, err := r.inspect(ctx, epoch)
		if err == nil {
			if err = r.check(ctx, src.target); err == nil {
				r.source = src
				return nil
			}
			err = fmt.Errorf("restart from %s: %w", record.ID(r.cluster, epoch), err)
		}
		if !r.skip(ctx, epoch, err) {
			return r.withSkipped(err)
		}
	}
	return r.withSkipped(fault.Wrap(fault.Corrupt, r.damage, "none of the checkpoints of cluster %s is intact (%d tried)", r.cluster, len(r.skipped)))
}

// epochs returns the checkpoints to try, in order.
func (r *restart) epochs(ctx context.Context) ([]uint64, error) {
	if r.from != 0 {
		return []uint64{r.from}, nil
	}
	// Settle earlier rounds first, so that the newest checkpoint cannot change afterwards.
	if err := r.records.Settle(ctx, r.cluster); err != nil {
		r.Logger.Warn("restarting although the outcome of an earlier round is not settled", "cluster", r.cluster, "error", err)
	}
	all, err := r.Archive.Epochs(ctx, r.cluster)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(epoch uint64) bool { return r.newest != 0 && epoch > r.newest || epoch < r.oldest })
	if len(all) == 0 {
		return nil, fault.New(fault.NotFound, "cluster %s has %w", r.cluster, recovery.ErrNoCheckpoint)
	}
	if !r.automatic && r.oldest == 0 { // only a person may return to a branch that was left
		return all, nil
	}
	c, err := r.Store.Cluster(ctx, r.cluster)
	if err != nil {
		return nil, err
	}
	if all = slices.DeleteFunc(all, func(epoch uint64) bool { return !c.Continues(epoch) }); len(all) == 0 {
		return nil, fault.New(fault.NotFound, "cluster %s has %w of its present run", r.cluster, recovery.ErrNoCheckpoint)
	}
	return all, nil
}

// checkIdle refuses a running cluster unless the request is a rollback. It relies on the
// nodes, not on the store: the store may not know a cluster that is running, and may list
// one as running whose guests died long ago.
func (r *restart) checkIdle(ctx context.Context) error {
	if r.req.GetRollback() || r.op != "" {
		return nil
	}
	name := r.cluster
	c, err := r.Store.Cluster(ctx, name)
	switch {
	case err == nil && c.State != api.ClusterState_CLUSTER_STATE_RUNNING:
		return nil // any guests of a broken cluster are leftovers
	case err != nil && !errors.Is(err, store.ErrNotFound):
		return err
	}
	for _, g := range r.seen.Guests(name) {
		if mayRun(g) {
			return fault.New(fault.Busy, "cluster %s is running (guest %s on node %s); use rollback", name, g.GetName(), g.GetNode())
		}
	}
	for _, node := range c.Assignments {
		if v := r.seen.Find(node); v != nil && v.Alive && !v.Answered {
			return fault.New(fault.Busy, "cluster %s may be running: node %s does not answer but holds its lease; use rollback", name, node)
		}
	}
	return nil
}

// maxRaises bounds the attempts of a restart that has already ended guests and then lost a
// node. The other nodes may have room.
const maxRaises = 3

func (r *restart) run(ctx context.Context) (*api.Event, error) {
	report, err := r.restore(ctx)
	err = r.failed(ctx, err)
	r.recordDamage(ctx)
	if err != nil {
		return nil, err
	}
	report.Warnings = append(report.Warnings, r.warnings...)
	return &api.Event{Result: &api.Event_Restart{Restart: report}}, nil
}

// restore restarts from the chosen checkpoint. If a node finds damage that the check did
// not see, it tries the next one.
func (r *restart) restore(ctx context.Context) (*api.RestartReport, error) {
	for {
		epoch := r.source.target.checkpoint
		report, err := r.try(ctx, epoch)
		if err == nil {
			return report, nil
		}
		if !r.skip(ctx, epoch, err) {
			return nil, r.withSkipped(err)
		}
		if err := r.next(ctx); err != nil {
			return nil, err
		}
	}
}

// try restarts from one checkpoint. After an error of class corrupt, no guest of the
// attempt remains, and the next checkpoint may be tried.
func (r *restart) try(ctx context.Context, epoch uint64) (*api.RestartReport, error) {
	src := r.source
	if err := r.prepareRecord(ctx, src); err != nil {
		return nil, err
	}
	up, err := r.raise(ctx, src.target)
	for n := 1; n < maxRaises && isUncertain(err) && r.replaces() && r.Term.Context().Err() == nil; n++ {
		again, lookErr := r.lookAgain(epoch)
		if lookErr != nil {
			return nil, errors.Join(err, lookErr)
		}
		r.Logger.Warn("restarting again, because the old guests have already been ended", "cluster", r.cluster, "checkpoint", record.ID(r.cluster, epoch), "error", err)
		src = again
		up, err = r.raise(r.Term.Context(), src.target)
	}
	if err != nil {
		err = fmt.Errorf("restart from %s: %w", record.ID(r.cluster, epoch), err)
		if fault.ClassOf(err) == fault.Corrupt && r.op != "" {
			err = errors.Join(err, r.Deployer.Destroy(r.Term.Context(), r.incarnation, partNodes(src.target.Parts)))
		}
		return nil, err
	}
	if err := r.succeed(); err != nil {
		return nil, err
	}
	report := r.report(src)
	report.RestartUs, report.FramesInjected = uint64(time.Since(r.begun).Microseconds()), up.made.FramesInjected
	report.ClockStepped, report.ClockNotStepped = r.stepClock, up.clockNotStepped
	report.FirmwareReplaced, report.MemoryMissing = r.lacking(up.made.Lacking)
	r.Logger.Info("cluster restarted", "cluster", r.cluster, "epoch", r.incarnation.Epoch, "checkpoint", report.CheckpointId,
		"frames-injected", up.made.FramesInjected, "elapsed", time.Since(r.begun))
	return report, nil
}

func (r *restart) report(src *source) *api.RestartReport {
	return &api.RestartReport{
		CheckpointId: record.ID(r.cluster, src.target.checkpoint), DryRun: r.req.GetDryRun(),
		Skipped: r.skipped, Plan: assignments(src), NotEnded: r.notEnded, Warnings: src.target.Notes,
	}
}

// maxLacking bounds, in bytes, the part of a node's text about one guest that a report
// repeats. An agent sends at most 8 KiB. The report of the largest cluster (1024 guests)
// thus fits into one message.
const maxLacking = 9 << 10

// lacking describes to the operator which parts of the guests' machines the checkpoint
// lacks.
func (r *restart) lacking(guests []deploy.Lacking) (replaced, missing []string) {
	for _, g := range guests {
		if g.Replaced != "" {
			replaced = append(replaced, fmt.Sprintf("guest %s: %s", g.Guest, text.Clip(g.Replaced, maxLacking)))
		}
		if g.Missing != "" {
			missing = append(missing, fmt.Sprintf(
				"guest %s: %s; it may not survive a reboot: restart from an existing later checkpoint, or take a new one after a clean `fermata cluster start %s`",
				g.Guest, text.Clip(g.Missing, maxLacking), r.cluster))
		}
	}
	return replaced, missing
}

// lookAgain plans again with the nodes that answer now.
func (r *restart) lookAgain(epoch uint64) (src *source, err error) {
	seen, err := r.Nodes.InventoryFor(r.Term.Context(), r.cluster, nil)
	if err != nil {
		return nil, err
	}
	r.seen = seen
	return r.inspect(r.Term.Context(), epoch)
}

// inspect reads the metadata of a checkpoint and plans the restart. It changes nothing.
func (r *restart) inspect(ctx context.Context, epoch uint64) (*source, error) {
	name := r.cluster
	m, err := r.Archive.Intact(ctx, name, epoch)
	if err != nil {
		return nil, err
	}
	s, err := spec.Decode("specification of "+record.ID(name, epoch), m.Spec)
	if err != nil {
		return nil, fault.Wrap(fault.Corrupt, err, "")
	}
	if err := r.reconcile(ctx, s); err != nil {
		return nil, err
	}
	if err := r.checkClocks(s); err != nil {
		return nil, err
	}
	job, err := r.tenant(ctx)
	if err != nil {
		return nil, err
	}
	images := make(map[string]*api.GuestImage, len(m.Guests))
	for _, g := range m.Guests {
		images[g.Name] = record.Image(g)
		images[g.Name].Checkpoint = record.ID(name, epoch)
	}
	assign.FollowImages(s, images)
	tg := target{spec: m.Spec, checkpoint: epoch, oldest: r.oldest}
	if tg.Layout, err = assign.Guests(s, r.seen, assign.Wishes{On: r.req.GetOn(), Nodes: r.req.GetNodes(), Job: job}); err != nil {
		return nil, err
	}
	for i := range tg.Parts {
		for _, g := range tg.Parts[i].Guests {
			image := images[g.GetName()]
			if image == nil {
				return nil, fault.New(fault.Corrupt, "checkpoint %s has no image of guest %s", record.ID(name, epoch), g.GetName())
			}
			if err := record.RestoreBases(g, image); err != nil {
				return nil, fmt.Errorf("checkpoint %s: %w", record.ID(name, epoch), err)
			}
			tg.Parts[i].Images = append(tg.Parts[i].Images, image)
		}
		tg.Parts[i].Packs = m.Packs
	}
	return &source{spec: s, target: tg, disks: record.Disks(m), taken: time.Unix(0, m.CreatedUnixNS)}, nil
}

// checkClocks refuses to step the clocks of guests without a guest agent.
func (r *restart) checkClocks(s *spec.Spec) error {
	if !r.req.GetStepClock() {
		return nil
	}
	var mute []string
	for _, g := range s.Guests {
		if !g.GuestAgent {
			mute = append(mute, g.Name)
		}
	}
	if len(mute) == 0 {
		return nil
	}
	return fault.New(fault.Invalid, "stepping clocks needs QEMU's guest agent, which was not configured (guest_agent: true) for %s when the checkpoint was taken; without it, let chrony (makestep 1 -1) or phc2sys correct the clock in the guest",
		strings.Join(mute, ", "))
}

// reconcile compares the machines in the checkpoint with those in the cluster's current
// specification, if the cluster exists, and gives then its current policies.
func (r *restart) reconcile(ctx context.Context, then *spec.Spec) error {
	c, err := r.Store.Cluster(ctx, r.cluster)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil
	case err != nil:
		return err
	}
	now, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	then.Policies.Inherit(now.Policies)
	return spec.SameMachines(now, then)
}

// prepareRecord makes sure that the cluster has a record, and decides whether it can be
// restored. That is impossible if raise replaces its specification by that of the checkpoint.
func (r *restart) prepareRecord(ctx context.Context, src *source) error {
	c, err := r.Store.Cluster(ctx, r.cluster)
	known := err == nil
	if !known && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	if r.op == "" {
		r.noteUnreachable(c)
	}
	if !known {
		return r.storeCluster(ctx, r.cluster, src.target.spec, time.Now())
	}
	next, err := spec.WithPoliciesOf(c.Spec, src.target.spec)
	switch {
	case err != nil:
		return err
	case !bytes.Equal(c.Spec, next):
		r.Logger.Warn("replacing the cluster's specification by that of the checkpoint", "cluster", r.cluster, "epoch", src.target.checkpoint)
		r.before = nil
	case r.op == "":
		r.before = formerOf(c)
	}
	return nil
}

func assignments(src *source) []*api.Assignment {
	var plan []*api.Assignment
	for _, g := range src.spec.GuestSpecs() {
		plan = append(plan, &api.Assignment{
			Guest: g.GetName(), Node: src.target.Where[g.GetName()], MemoryBytes: g.GetMemoryBytes(), Vcpus: g.GetVcpus(),
			Disks: src.disks[g.GetName()],
		})
	}
	return plan
}
