package disk

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/vmm"
	"fermata/vmm/nbd"
	"fermata/vmm/qemu/blockdev"
	"fermata/vmm/qmp"
)

// The disks of an adopted machine belong to its owner. While we export one, the owner can neither
// remove it nor start QEMU's only NBD server, which libvirt needs for backups and migrations. So we
// borrow the disks for each checkpoint:
//
//	Borrow ── (Flush, Snapshot, Read) ── Return ── Borrow ── … ── Return ── Release
//
// After Return, only our bitmaps remain in QEMU. After Release, nothing does.

// Borrow finds the disks of an adopted machine, and returns those that the guest writes to. The other
// methods work on these until Return.
func (d *Disks) Borrow(ctx context.Context) (disks []blockdev.Disk, err error) {
	if d.none() {
		return nil, nil
	}
	err = d.exclusively(ctx, func() error {
		if err := d.giveBack(ctx); err != nil { // in case an earlier attempt has failed
			return err
		}
		if _, err := d.undisturbed(ctx); err != nil {
			return err
		}
		if disks, err = blockdev.List(ctx, d.Monitor); err != nil {
			return err
		}
		disks = blockdev.Writable(disks)
		d.borrowed.Store(&disks)
		return nil
	})
	return slices.Clone(disks), err
}

// Return ends our use of the disks that Borrow has found. It is idempotent. After an error, the next
// call of Borrow, Release or Tidy removes the rest.
func (d *Disks) Return(ctx context.Context) error {
	if was := d.borrowed.Swap(nil); was == nil || len(*was) == 0 {
		return nil
	}
	return unlessGone(d.exclusively(ctx, func() error { return d.giveBack(ctx) }))
}

// Release removes everything that we have added to the disks of an adopted machine. It is idempotent.
func (d *Disks) Release(ctx context.Context) error {
	if d.none() {
		return nil
	}
	return unlessGone(d.exclusively(ctx, func() error {
		clear(d.records)
		return errors.Join(d.giveBack(ctx), d.tidy(ctx))
	}))
}

func unlessGone(err error) error {
	if errors.Is(err, vmm.ErrGone) {
		return nil
	}
	return err
}

// exclusively calls f with both locks held.
func (d *Disks) exclusively(ctx context.Context, f func() error) error {
	if err := d.acquire(ctx); err != nil {
		return err
	}
	defer d.release()
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	return f()
}

// giveBack removes all that is ours from QEMU, except for the bitmaps of the guest's writes.
//
// Preconditions: the caller holds asking and changing.
func (d *Disks) giveBack(ctx context.Context) error {
	d.borrowed.Store(nil)
	d.disconnect()
	return d.withdraw(ctx)
}

// withdraw is the part of giveBack that happens in QEMU.
//
// Preconditions: the caller holds changing.
func (d *Disks) withdraw(ctx context.Context) error {
	err := d.remove(ctx, func(_, part string) bool { return part != written })
	if unlessRefused(err) != nil {
		return err
	}
	if err != nil {
		err = fmt.Errorf("%w: cannot remove the filter of an earlier checkpoint: %w; if somebody has started a job on it, wait for its end; "+
			"if somebody has put an overlay on it, make the overlay independent with block-stream", vmm.ErrDiskBusy, err)
	}
	return errors.Join(err, d.stopServer(ctx))
}

// stopServer stops QEMU's NBD server if we have started it. Then it has our socket or our exports.
//
// Preconditions: the caller holds changing.
func (d *Disks) stopServer(ctx context.Context) error {
	d.listens.Store(false)
	// QEMU still has this descriptor if we died before the server took it.
	if err := unlessRefused(d.Monitor.CloseFD(ctx, serverName)); err != nil {
		return err
	}
	ours := func(export string) bool { return strings.HasPrefix(export, exportPrefix) }
	exports, err := d.exports(ctx)
	if err != nil || !qmp.Bound(d.Socket) && !slices.ContainsFunc(exports, ours) {
		return err
	}
	if err := d.unexport(ctx, ours); err != nil { // nbd-server-stop would wait for them in QEMU's main loop
		return err
	}
	return unlessRefused(d.Monitor.Execute(ctx, "nbd-server-stop", nil, nil))
}

func unlessRefused(err error) error {
	var refused *qmp.Error
	if errors.As(err, &refused) {
		return nil
	}
	return err
}

// onLoan returns the disks that are borrowed now.
func (d *Disks) onLoan() []blockdev.Disk {
	if disks := d.borrowed.Load(); disks != nil {
		return *disks
	}
	return nil
}

// written returns the disks that the guest writes to, as far as we may use them now.
func (d *Disks) written() []Disk {
	disks := slices.DeleteFunc(slices.Clone(d.Disks), func(d Disk) bool { return d.ReadOnly })
	for _, b := range d.onLoan() {
		disks = append(disks, Disk{Name: b.Name, Node: b.Node})
	}
	return disks
}

// Fingerprint lists all disks of an adopted machine. While disks are borrowed, it returns an error if the
// owner has added, removed, resized or moved a writable one, because the snapshots may lack its data.
//
// Preconditions: all snapshots are closed.
func (d *Disks) Fingerprint(ctx context.Context) ([]blockdev.Disk, error) {
	now, err := blockdev.List(ctx, d.Monitor)
	same := func(a, b blockdev.Disk) bool { return a.Device == b.Device && a.Node == b.Node && a.Size == b.Size }
	if was := d.borrowed.Load(); err == nil && was != nil && !slices.EqualFunc(*was, blockdev.Writable(now), same) {
		return nil, fmt.Errorf("%w: somebody has changed the guest's disks during the checkpoint; take another one", vmm.ErrDiskBusy)
	}
	return now, err
}

// Read connects to a borrowed disk, with the metadata base:allocation. The caller closes the connection
// before Return. The content is consistent only if the guest does not run.
func (d *Disks) Read(ctx context.Context, b blockdev.Disk) (*nbd.Client, error) {
	disk := Disk{Name: b.Name, Node: b.Node}
	if err := d.serve(ctx, []Disk{disk}); err != nil {
		return nil, err
	}
	return d.dial(ctx, disk.export(), "base:allocation")
}

// below returns the node that a filter passes the guest's requests to, or "" if QEMU does not say.
// That is no longer the node on which we have put the filter if the owner has since added an overlay or
// started a job.
func (d *Disks) below(ctx context.Context, filterNode string) (string, error) {
	return d.child(ctx, filterNode, "file")
}

// child returns the node that another one uses in a role, or "" if QEMU does not say.
func (d *Disks) child(ctx context.Context, parent, role string) (string, error) {
	g, err := d.graph(ctx)
	return g.children(parent)[role], err
}
