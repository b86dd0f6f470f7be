package member

import (
	"context"
	"fmt"
	"time"

	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/sentry"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// writeBack bounds how long prepare waits until the disks of a guest are flushed. A disk with 100
// MB/s writes 3 GB in that time.
const writeBack = 30 * time.Second

// prepare checks that every guest can be cut and reserves what the round needs.
func (w *worker) prepare(workerCtx, ctx context.Context, a round.Action) (next preparedSession, err error) {
	r := w.rounds
	r.done.Store(0)
	r.total.Store(0)
	repo, err := w.storage(workerCtx, ctx, a.Round)
	if err != nil {
		return next, err
	}
	if err := w.free(); err != nil {
		return next, err
	}
	if !r.cluster.Running() {
		return next, fault.New(fault.Invalid, "the guests have not been released yet")
	}
	if err := r.cluster.RefuseEnded(r.node.Host.Node); err != nil {
		return next, err
	}
	for _, g := range r.cluster.Leftovers() {
		return next, fault.New(fault.Invalid, "guest %s on node %s cannot be reached; use `fermata rollback %s` to go back to a checkpoint", g.Spec.Name, r.node.Host.Node, r.cluster.Name)
	}
	stored, err := w.chain.Begin(ctx, repo, uint64(a.Round.Epoch), a.Options)
	if err != nil {
		return next, err
	}
	s := &session{
		node: r.node, cluster: r.cluster, epoch: uint64(a.Round.Epoch), storedBases: w.storedBases,
		options: a.Options, budget: a.Options.PauseBudget, pages: stored, endCut: func() {}, between: stepOther,
		disks: &w.disks, plane: r.cluster.WiredTo(),
		arrival: arrival{
			final: a.Options.LastChance || a.Options.Stay > 0, missing: r.node.Lazy.MissingBytes,
			report: func(done, total uint64) {
				r.total.Store(total)
				r.done.Store(done)
			},
		},
	}
	if a.Options.Cut == round.CutBarrier {
		s.between = stepChannels
	}
	w.session = s
	s.haste, s.thaw = sentry.Hurry(r.cluster.Dirs()...), sentry.Thaw(r.cluster.Dirs()...)
	for _, g := range r.cluster.Guests() {
		if err := r.node.Host.RefuseStopped(ctx, r.cluster, g); err != nil {
			return next, err
		}
		if err := g.Machine.ReadySave(ctx); err != nil {
			return next, fmt.Errorf("guest %s: %w", g.Spec.Name, guest.MachineFault(err))
		}
		cut := &guestCut{Guest: g, report: &api.GuestReport{Name: g.Spec.Name, Node: r.node.Host.Node}}
		if cut.sluices, err = w.sluices.of(g); err != nil {
			cut.report.BypassUncounted = true
			r.node.Host.Log.Warn("a card on a bridge may lose frames",
				"cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
		}
		s.guests = append(s.guests, cut)
	}
	s.drops = s.readDrops()
	if err := s.refuseStay(); err != nil {
		return next, err
	}
	for _, g := range s.guests {
		if err := s.borrow(ctx, g); err != nil {
			return next, err
		}
		s.beginUsage(ctx, g)
	}
	for _, g := range r.cluster.Finished() { // persist would wait for them, too, but its failure costs more
		if err := s.awaitOverlays(ctx, g); err != nil {
			return next, err
		}
	}
	if a.Options.Mode == round.ModeStop { // before hooks freeze the guests
		if err := s.awaitCopied(ctx); err != nil {
			return next, err
		}
	}
	if !a.Options.IsTransient() {
		r.node.warnOfFullIndex(repo)
		s.findBases(ctx)
		w.chooseReferences(ctx, s, repo)
	}
	err = s.each(ctx, "find disks", func(ctx context.Context, g *guestCut) (err error) {
		g.disks, err = g.Owner().BorrowDisks(ctx)
		return err
	})
	if err != nil {
		return next, err
	}
	if err := s.each(ctx, "quiesce", quiesce); err != nil { // first, because a guest that is frozen flushes its caches
		return next, err
	}
	// The disks write most of their data now, so that the flush before the pause is short.
	err = s.each(ctx, "flush disks", func(ctx context.Context, g *guestCut) error { return s.askDisksWithin(ctx, g, writeBack) })
	if err != nil {
		return next, err
	}
	if err := s.each(ctx, "list disks", s.listDisks); err != nil {
		return next, err
	}
	if err := s.each(ctx, "check base images", s.recheckBases); err != nil {
		return next, err
	}
	if err := s.reserveScratch(); err != nil {
		return next, err
	}
	for _, g := range s.guests {
		if err := s.chooseVolumes(ctx, g); err != nil {
			return next, err
		}
	}
	if err := s.refuseLongPauses(ctx); err != nil {
		return next, err
	}
	if err := s.arm(ctx, pages.Copied); err != nil {
		return next, err
	}
	var others []string
	for _, m := range a.Members {
		if m != round.NodeID(r.node.Host.Node) {
			others = append(others, string(m))
		}
	}
	if err := w.leaveOutLost(a); err != nil {
		return next, s.planeFault(err)
	}
	err = s.beginCut(others,
		func(node string) {
			r.post(func(m *round.Member) { m.MarkerFrom(a.Round.Epoch, round.NodeID(node)) })
		},
		func(err error) { r.failed(a.Round.Epoch, round.StepCloseChannels, err) })
	if err != nil {
		return next, err
	}
	trackers := s.trackers()
	r.arming.Store(&trackers)
	defer r.arming.Store(nil)
	// These are the last steps, because whatever the guests write between them and the cut has to be protected again.
	if err := s.arm(ctx, pages.Live); err != nil {
		return next, err
	}
	if err := s.refuseLongPauses(ctx); err != nil { // for the disks that turned out to need a copy
		return next, err
	}
	if err := s.each(ctx, "prepare the pause", s.readyPause); err != nil { // needs the snapshots of the disks
		return next, err
	}
	if err := w.study(ctx, s); err != nil {
		return next, err
	}
	return preparedSession{s}, failpoint.Inject(ctx, failpoint.AgentAfterPrepare)
}

func (n *Node) warnOfFullIndex(repo *repository.Repository) {
	if use := repo.IndexUse(); use.Declined > 0 {
		n.Host.Log.Warn(
			"the index has no room for all packs of other nodes, so their pages may be stored twice; raise agent_mib",
			"packs", use.Declined, "index-bytes", use.Bytes, "limit-bytes", use.Limit)
	}
}
