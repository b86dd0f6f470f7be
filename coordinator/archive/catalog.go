package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/coordinator/record"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// List returns the checkpoints of one cluster, or of all clusters if cluster is empty, the
// oldest first. A checkpoint whose manifest cannot be read is listed with a description of
// the damage.
func (a *Archive) List(ctx context.Context, cluster string) (*api.ListCheckpointsReply, error) {
	clusters := []string{cluster}
	if cluster == "" {
		var err error
		if clusters, err = a.storage(ctx).Clusters(ctx); err != nil {
			return nil, fmt.Errorf("list checkpoints: %w", err)
		}
	}
	reply := &api.ListCheckpointsReply{}
	for _, name := range clusters {
		entries, err := a.storage(ctx).Checkpoints(ctx, name)
		if err != nil {
			return nil, fmt.Errorf("list checkpoints of cluster %s: %w", name, err)
		}
		for _, e := range entries {
			reply.Checkpoints = append(reply.Checkpoints, entryOf(name, e))
		}
	}
	slices.SortStableFunc(reply.Checkpoints, func(a, b *api.Checkpoint) int {
		if a.GetCluster() == b.GetCluster() {
			return cmp.Compare(a.GetEpoch(), b.GetEpoch())
		}
		return cmp.Compare(a.GetCreatedUnixNs(), b.GetCreatedUnixNs())
	})
	return reply, nil
}

func entryOf(cluster string, e repository.Entry) *api.Checkpoint {
	err := e.Err
	if err != nil && !errors.Is(err, repository.ErrCorrupt) {
		err = fmt.Errorf("could not be read, and may be intact: %w", err)
	}
	if err == nil {
		var out *api.Checkpoint
		if out, err = record.Checkpoint(e.Manifest); err == nil {
			if e.Damage != nil {
				out.Damage = text.OneLine(errors.New(e.Damage.String()))
			}
			return out
		}
	}
	return &api.Checkpoint{
		Id: record.ID(cluster, e.Epoch), Cluster: cluster, Epoch: e.Epoch, Damage: text.OneLine(err),
	}
}

// Show returns one checkpoint as it was reported when it was taken, with the size of its
// distinct pages. If the manifest or packs are damaged, the result says so.
func (a *Archive) Show(ctx context.Context, cluster string, epoch uint64) (*api.Checkpoint, error) {
	m, err := a.storage(ctx).Manifest(ctx, cluster, epoch)
	switch {
	case errors.Is(err, repository.ErrCorrupt):
		return entryOf(cluster, repository.Entry{Epoch: epoch, Err: err}), nil
	case err != nil:
		return nil, fmt.Errorf("show checkpoint %s: %w", record.ID(cluster, epoch), err)
	}
	known, err := a.storage(ctx).KnownDamage(ctx, cluster, epoch)
	if err != nil {
		return nil, fmt.Errorf("show checkpoint %s: %w", record.ID(cluster, epoch), err)
	}
	out := entryOf(cluster, repository.Entry{Epoch: epoch, Manifest: m, Damage: known})
	if caller, _ := identity.PeerFromContext(ctx); caller.Role != identity.Viewer { // it may contain secrets
		out.SpecYaml = m.Spec
	}
	out.UniqueBytes, err = uniqueBytes(ctx, a.storage(ctx), m)
	switch err = a.UnlessDeleted(ctx, m.Round(), err); {
	case errors.Is(err, repository.ErrCorrupt):
		if known == nil {
			out.Damage = text.OneLine(err)
		}
	case err != nil:
		return nil, fmt.Errorf("show checkpoint %s: %w", record.ID(cluster, epoch), err)
	}
	return out, nil
}

// Intact returns the manifest of a checkpoint after checking that its packs, or others with
// the same contents, exist and have a readable index. It does not read the pages, but it
// refuses a checkpoint in which a verification found lost pages. If those were read errors, it verifies the
// checkpoint again; see Lost. It leaves the packs of a large checkpoint to the nodes, each of which checks its own.
func (a *Archive) Intact(ctx context.Context, cluster string, epoch uint64) (*manifest.Manifest, error) {
	return a.intact(ctx, cluster, epoch, true)
}

// Unsuspected is like Intact, but opens no pack.
func (a *Archive) Unsuspected(ctx context.Context, cluster string, epoch uint64) (*manifest.Manifest, error) {
	return a.intact(ctx, cluster, epoch, false)
}

// mostOpened is the number of packs up to which Intact opens them. Their trailers take up to 600 MiB.
const mostOpened = 1024

func (a *Archive) intact(ctx context.Context, cluster string, epoch uint64, open bool) (*manifest.Manifest, error) {
	m, err := a.storage(ctx).Manifest(ctx, cluster, epoch)
	if err == nil && open && len(m.Packs) <= mostOpened {
		err = a.storage(ctx).CheckReadable(ctx, m)
	}
	var known *repository.KnownDamage
	if err == nil {
		known, err = a.storage(ctx).KnownDamage(ctx, cluster, epoch)
	}
	if known != nil && known.MayHavePassed() {
		lost, err := a.Lost(ctx, cluster, epoch, nil)
		if err != nil {
			return nil, err
		}
		if !lost {
			known = nil
		}
	}
	if known != nil {
		id := record.ID(cluster, epoch)
		return nil, fault.New(fault.Corrupt, "checkpoint %s: %s (after a repair, run fermata checkpoints verify %s)", id, text.OneLine(errors.New(known.String())), id)
	}
	if err != nil {
		return nil, ofCheckpoint(record.ID(cluster, epoch), err)
	}
	return m, nil
}

// ofCheckpoint names the checkpoint whose manifest could not be read. The repository names a missing one by itself.
func ofCheckpoint(id string, err error) error {
	if errors.Is(err, repository.ErrNotFound) {
		return err
	}
	return fmt.Errorf("checkpoint %s: %w", id, err)
}

// uniqueBytes returns the size of the distinct memory and disk pages in a checkpoint.
func uniqueBytes(ctx context.Context, repo *repository.Repository, m *manifest.Manifest) (uint64, error) {
	reader, err := repo.NewReader(ctx, m.Packs)
	if err != nil {
		return 0, err
	}
	var refs []repository.Ref
	for _, o := range record.Contents(m, manifest.KindMemory, manifest.KindDiskData, manifest.KindDisk) {
		refs = append(refs, o.Ref())
	}
	pages, err := reader.UniquePages(ctx, refs)
	return pages * object.PageBytes, err
}

// Newest returns the name of the newest checkpoint that looks intact. It returns an empty
// string if there is none or the repository cannot be read.
func (a *Archive) Newest(ctx context.Context, cluster string) string {
	newest, _ := a.NewestOrLost(ctx, cluster)
	return newest
}

// requestReach is how many of the newest epochs are searched for a repeated request. A
// request is repeated within seconds, so only few epochs can have been used since.
const requestReach = 4

// OfRequest returns the checkpoint that a request has produced, or nil. It searches only
// the newest epochs of the cluster.
func (a *Archive) OfRequest(ctx context.Context, cluster, request string) (*api.Checkpoint, error) {
	last, err := a.LastEpoch(ctx, cluster)
	if err != nil {
		return nil, err
	}
	ctx, cancel := a.glance(ctx)
	defer cancel()
	for epoch := last; epoch > 0 && last-epoch < requestReach; epoch-- {
		m, err := a.storage(ctx).Manifest(ctx, cluster, epoch)
		switch {
		case errors.Is(err, repository.ErrNotFound), errors.Is(err, repository.ErrCorrupt): // aborted, deleted or damaged
		case err != nil:
			return nil, fmt.Errorf("search for the checkpoint of request %s: %w", request, err)
		case record.RequestOf(m) == request:
			return record.Checkpoint(m)
		}
	}
	return nil, nil
}

// Epochs returns the epochs of a cluster that have a checkpoint, the newest first. It does
// not check whether the checkpoints are readable.
func (a *Archive) Epochs(ctx context.Context, cluster string) ([]uint64, error) {
	entries, err := a.storage(ctx).Checkpoints(ctx, cluster)
	if err != nil {
		return nil, fmt.Errorf("list checkpoints: %w", err)
	}
	epochs := make([]uint64, 0, len(entries))
	for _, e := range entries {
		epochs = append(epochs, e.Epoch)
	}
	slices.SortFunc(epochs, func(a, b uint64) int { return cmp.Compare(b, a) })
	return epochs, nil
}

// Verify reads and verifies every byte of a checkpoint. Damage is part of the report, not
// an error.
func (a *Archive) Verify(ctx context.Context, cluster string, epoch uint64, progress func(done, total int64)) (*api.VerifyReport, error) {
	id := record.ID(cluster, epoch)
	out := &api.VerifyReport{CheckpointId: id}
	m, err := a.storage(ctx).Manifest(ctx, cluster, epoch)
	switch {
	case errors.Is(err, repository.ErrCorrupt):
		out.Damage = append(out.Damage, &api.Damage{Object: "manifest " + id, Reason: text.OneLine(err)})
		return out, nil
	case err != nil:
		return nil, fmt.Errorf("verify checkpoint %s: %w", id, err)
	}
	report, err := scrub.Verify(ctx, a.storage(ctx), m, scrub.VerifyOptions{Progress: progress})
	if err != nil {
		return nil, err
	}
	out.Bytes, out.Unrecorded = report.Bytes, report.Unrecorded
	out.Unverified, out.BaseChanged = report.Unverified, report.BaseChanged
	for _, d := range report.Damage {
		out.Damage = append(out.Damage, &api.Damage{Object: d.Object, Reason: d.Reason, Guests: d.Guests})
	}
	if out.Unrecorded != "" {
		a.log.Warn("cannot record the damage in the repository", "cluster", cluster, "epoch", epoch, "reason", out.Unrecorded)
	}
	if len(out.Damage) > 0 {
		a.log.Error("checkpoint is damaged", "cluster", cluster, "epoch", epoch, "objects", len(out.Damage), "first", out.Damage[0].Object)
	}
	return out, nil
}

// Scrub checks all checkpoints and base images, and reads one of so many parts of their packs. It records the
// damage that it finds.
func (a *Archive) Scrub(ctx context.Context, part, parts int) (scrub.CheckReport, error) {
	return scrub.Check(ctx, a.upkeep(ctx), scrub.CheckOptions{ReadData: true, Part: part, Parts: parts})
}

// UnlessDeleted returns a reader's error, or repository.ErrNotFound if its checkpoint has been deleted meanwhile.
func (a *Archive) UnlessDeleted(ctx context.Context, c manifest.Round, err error) error {
	if fault.ClassOf(err) != fault.Corrupt {
		return err
	}
	ctx, cancel := a.glance(ctx)
	defer cancel()
	if gone := a.storage(ctx).UnlessDeleted(c, repository.ErrCorrupt); errors.Is(gone, repository.ErrNotFound) {
		return gone
	}
	return err
}

// ConfirmDamage verifies a checkpoint that a reader has reported as damaged, unless its damage
// is already known. The verification records what it finds. The report alone is not enough,
// because the fault may lie with the reader's machine.
func (a *Archive) ConfirmDamage(ctx context.Context, cluster string, epoch uint64, progress func(done, total int64)) error {
	known, err := a.storage(ctx).KnownDamage(ctx, cluster, epoch)
	if err != nil || known != nil {
		return err
	}
	report, err := a.Verify(ctx, cluster, epoch, progress)
	switch {
	case err != nil:
		return err
	case report.GetUnrecorded() != "":
		return errors.New(report.GetUnrecorded())
	case len(report.GetDamage()) == 0:
		a.log.Warn("checkpoint is intact although it was reported as damaged", "cluster", cluster, "epoch", epoch)
	}
	return nil
}
