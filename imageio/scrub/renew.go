package scrub

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/imageio/sentinel"
)

// RenewOptions say what Renew replaces.
type RenewOptions struct {
	// Before is the time before which files count as old.
	Before time.Time
	// Passing reports whether the epochs of a cluster may be forgotten once it has no checkpoint. Optional.
	Passing func(cluster string) bool
	// Progress is called with the number of clusters and base images that are done. Optional.
	Progress func(done, total int)
}

// RenewReport is what Renew has written anew.
type RenewReport struct {
	Files int // other than packs
	Packs int
	Bytes uint64 // of the packs
}

// Renew keeps a purge of old files away from what checkpoints, base images and epochs need. It replaces each old file
// with a copy under the same name, and changes the times of none. It may run beside everything else, and may be killed
// at any step. Of two at a time, one may fail.
//
// On error: it has renewed the rest, unless the file system is full or fails. Damaged files are not renewed.
func Renew(ctx context.Context, r *repository.Repository, opt RenewOptions) (RenewReport, error) {
	n := &renewing{
		r: r, opt: opt, files: map[pack.ID][]packstore.File{},
		young: map[pack.ID]bool{}, marks: map[packstore.File]bool{}, rounds: map[manifest.Round]bool{},
	}
	if err := errors.Join(n.run(ctx), n.damage); err != nil {
		return n.report, fmt.Errorf("renew old files: %w", err)
	}
	return n.report, nil
}

// renewing is one run of Renew.
type renewing struct {
	r      *repository.Repository
	opt    RenewOptions
	next   manifest.Round // for BeginRenewal
	files  map[pack.ID][]packstore.File
	young  map[pack.ID]bool // packs that need no further look, as in the next two
	marks  map[packstore.File]bool
	rounds map[manifest.Round]bool
	damage error // the first
	report RenewReport
}

func (n *renewing) run(ctx context.Context) (err error) {
	record, own := n.counted(n.r.RenewRecord(n.opt.Before)), n.counted(n.r.RenewOwn(n.opt.Before))
	if err := errors.Join(n.passed(record), n.passed(own)); err != nil {
		return err
	}
	if n.next, err = n.r.EndRenewals(ctx); err != nil {
		return err
	}
	files, err := n.r.Packs.List(ctx)
	if err != nil {
		return err
	}
	for _, f := range files {
		n.files[f.ID] = append(n.files[f.ID], f)
	}
	clusters, err := n.r.ClustersAndImages()
	if err != nil {
		return err
	}
	for i, cluster := range clusters {
		if n.opt.Progress != nil {
			n.opt.Progress(i, len(clusters))
		}
		if err := n.cluster(ctx, cluster); err != nil {
			return err
		}
	}
	return nil
}

func (n *renewing) counted(files int, err error) error {
	n.report.Files += files
	return err
}

// passed returns err, unless that concerns only one file. Damage is reported at the end.
func (n *renewing) passed(err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, packstore.ErrPackMissing): // it has just gone, or has moved
	case damage.Shows(err), errors.Is(err, repository.ErrNewerFormat):
		n.damage = cmp.Or(n.damage, err)
	default:
		return err
	}
	return nil
}

func (n *renewing) cluster(ctx context.Context, cluster string) error {
	entries, err := n.r.Checkpoints(ctx, cluster)
	if err != nil {
		return err
	}
	for _, e := range slices.Backward(entries) { // the newest matters most
		if err = e.Err; err == nil {
			err = n.checkpoint(ctx, e.Manifest)
		}
		if err := n.passed(err); err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	if len(entries) > 0 {
		if err := n.passed(n.counted(n.r.RenewMarks(cluster, n.opt.Before))); err != nil {
			return err
		}
	} else if n.opt.Passing != nil && n.opt.Passing(cluster) {
		return nil
	}
	last, err := n.r.LastEpoch(ctx, cluster)
	if err != nil {
		return err
	}
	e := manifest.Round{Cluster: cluster, Epoch: last} // its outcome keeps all epochs from being used again
	old, err := n.isOld(e)
	if old {
		err = n.outcome(e, isTombstone)
	}
	return n.passed(err)
}

func isTombstone(o catalog.Outcome) bool { return o != catalog.OutcomeCommitted }

func isManifest(o catalog.Outcome) bool { return o == catalog.OutcomeCommitted }

func (n *renewing) isOld(e manifest.Round) (bool, error) {
	written, err := n.r.Written(e)
	return err == nil && written.Before(n.opt.Before), err
}

func (n *renewing) outcome(e manifest.Round, want func(catalog.Outcome) bool) error {
	done, err := n.r.RenewOutcome(e, want)
	if done {
		n.report.Files++
	}
	return err
}

// checkpoint renews a manifest and its packs.
func (n *renewing) checkpoint(ctx context.Context, m *manifest.Manifest) (err error) {
	packs, err := n.oldPacks(ctx, m)
	if err != nil {
		return err
	}
	old, err := n.isOld(m.Round())
	if err != nil || !old && len(packs) == 0 {
		return err
	}
	renewal, err := n.r.BeginRenewal(ctx, m, n.next)
	if n.next.Epoch++; err != nil {
		return err
	}
	defer func() { err = errors.Join(err, renewal.End(ctx)) }()
	if old {
		if err := n.outcome(m.Round(), isManifest); err != nil {
			return err
		}
	}
	for _, id := range packs {
		if err := n.passed(n.pack(ctx, id, renewal)); err != nil {
			return err
		}
		n.young[id] = true
	}
	return nil
}

func (n *renewing) pack(ctx context.Context, id pack.ID, renewal *catalog.Renewal) error {
	h, size, err := n.r.Packs.Renew(ctx, id, renewal.Round, renewal.Check)
	if err != nil {
		return err
	}
	n.report.Packs, n.report.Bytes = n.report.Packs+1, n.report.Bytes+uint64(size)
	// No sweep removes a pack whose round has lost its outcome.
	e := manifest.Round{Cluster: h.Cluster, Epoch: h.Epoch}
	if n.rounds[e] {
		return nil
	}
	n.rounds[e] = true
	return n.outcome(e, isTombstone)
}

// oldPacks returns the old ones of the packs that a checkpoint needs. It renews the marks beside them all, and the
// records of their moves.
func (n *renewing) oldPacks(ctx context.Context, m *manifest.Manifest) (old []pack.ID, err error) {
	ids, err := packstore.ParseIDs(m.Packs)
	seen := map[pack.ID]bool{}
	for ; err == nil && len(ids) > 0; err = cmp.Or(n.passed(err), ctx.Err()) {
		id := ids[0]
		if ids = ids[1:]; n.young[id] || seen[id] {
			continue
		}
		var isOld bool
		var to []pack.ID
		seen[id] = true
		isOld, to, err = n.inspect(id)
		if ids = append(ids, to...); isOld {
			old = append(old, id)
		}
		n.young[id] = !isOld && len(to) == 0
	}
	return old, err
}

// inspect renews the empty files of a pack. It reports whether the pack itself is old, and where it has moved.
func (n *renewing) inspect(id pack.ID) (old bool, to []pack.ID, err error) {
	for _, f := range n.files[id] {
		switch f.State {
		case packstore.Final, packstore.Condemned:
			written, err := n.r.Packs.Written(f)
			if n.passed(err) != nil {
				return false, nil, err
			}
			old = old || err == nil && written.Before(n.opt.Before)
		case packstore.Moved, packstore.Damaged:
			if f.State == packstore.Moved {
				to = append(to, f.To)
			}
			if n.marks[f] {
				continue
			}
			n.marks[f] = true
			if back, err := n.settle(f); n.passed(err) != nil {
				return false, nil, err
			} else if back {
				old = true
			}
			done, err := n.r.Packs.RenewMark(f, n.opt.Before)
			if n.passed(err) != nil {
				return false, nil, err
			}
			if done {
				n.report.Files++
			}
		}
	}
	return old, to, nil
}

// settle completes a move that a prune has left unfinished, because only an empty file can be renewed under that name.
// It reports whether the pack has got its own name back instead.
func (n *renewing) settle(f packstore.File) (back bool, _ error) {
	if f.State != packstore.Moved {
		return false, nil
	}
	if size, err := n.r.Packs.SizeOf(f); err != nil || size == 0 {
		return false, err
	}
	if _, err := n.r.Packs.SettleMove(f.ID, f.To); err != nil {
		return false, err
	}
	size, err := n.r.Packs.SizeOf(f)
	if size > 0 {
		n.damage = cmp.Or(n.damage, fmt.Errorf("%s: %w", pack.Name(f.ID), errUnsettled))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	return false, err
}

var errUnsettled = sentinel.New("busy", "a prune has not finished with it; run fermata repo prune, and renew again")
