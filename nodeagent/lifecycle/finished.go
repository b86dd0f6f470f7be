package lifecycle

import (
	"context"
	"errors"

	"fermata/imageio/vfs"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
)

// makeFinished restores a guest that had powered off before the checkpoint. It gets its disks, so that later
// checkpoints contain them, but no machine.
func (b *builder) makeFinished(ctx context.Context) error {
	k, g := b.keeper, b.guest
	spec, err := encodeSpec(g.Spec)
	if err != nil {
		return err
	}
	rec := journal.Guest{Cluster: b.cluster.Name, Name: g.Spec.Name, Spec: spec, Epoch: g.Epoch}
	if err := k.Host.Journal.PutGuest(rec); err != nil {
		return err
	}
	if err := freshDirectories(g.Dir); err != nil {
		return err
	}
	b.loading = api.DiskLoading_DISK_LOADING_EAGER // no QEMU will ask for the rest
	disks, err := b.placeDisks(ctx)
	k.Files.CloseDisks(disks)
	if err != nil {
		return err
	}
	if err := b.placeSavedConsole(ctx); err != nil {
		return err
	}
	// A finished guest outlasts a crash of its node.
	if err := errors.Join(g.SyncOverlays(), vfs.OS{}.SyncDir(g.Dir)); err != nil {
		return err
	}
	rec.Created, rec.Bases = true, g.Bases.Record()
	rec.Ending = &journal.Ending{
		Why: "it had powered itself off before the checkpoint", Kind: api.GuestEnding_GUEST_ENDING_POWERED_OFF,
	}
	if err := k.Host.Journal.PutGuest(rec); err != nil {
		return err
	}
	b.cluster.SetFinished(g, rec.Ending)
	b.updates.send(createdUpdate(g))
	return nil
}
