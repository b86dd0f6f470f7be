package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	"fermata/nodeagent/diskmatch"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

// owner contains everything about creating and destroying a guest that depends on who starts its
// QEMU. guest.Owner is the counterpart for the time in between.
type owner interface {
	// checkSpec refuses settings that this kind of guest cannot have.
	checkSpec(spec *api.GuestSpec) error
	// checkLazy returns an error if this kind of guest cannot have lazy disks.
	checkLazy(spec *api.GuestSpec) error
	// check returns the reasons why the guest could not be created, or nil. It changes nothing.
	check(ctx context.Context, c *guestCheck) error
	// start gives the builder's guest its machine.
	start(ctx context.Context, b *builder) error
	// handBack resumes a machine that a round may have left paused, if it will outlive its guest.
	handBack(ctx context.Context, m guest.Machine) error
	// end kills the machine if it belongs to the agent.
	end(ctx context.Context, m guest.Machine) error
	// leave removes what the agent has added to a machine that outlives its guest.
	leave(ctx context.Context, m guest.Machine) error
}

// ownerOf returns the implementation for a guest.
func ownerOf(spec *api.GuestSpec) owner {
	if spec.GetAdopt() != "" {
		return adopted{}
	}
	return launched{}
}

// launched is for guests whose QEMU the agent starts and kills.
type launched struct{}

func (launched) checkSpec(*api.GuestSpec) error { return nil }

func (launched) checkLazy(*api.GuestSpec) error { return nil }

func (launched) check(ctx context.Context, c *guestCheck) error {
	c.space.addGuest(c.spec)
	if c.image.GetPoweredOff() {
		return explainPurge(c.disks(ctx), c.cluster, c.spec, c.image)
	}
	files := explainPurge(errors.Join(c.bootFiles(ctx), c.disks(ctx)), c.cluster, c.spec, c.image)
	errs := []error{files, c.keeper.checkHugePages(c.spec)}
	if c.image == nil && errors.Join(errs...) == nil {
		errs = append(errs, c.boot(ctx))
	}
	if c.image != nil && storage.Find(c.image, storage.KindDevices, storage.KindDevices) == nil {
		errs = append(errs, fault.New(fault.Corrupt, "the image has no device state"))
	}
	return errors.Join(append(errs, c.machine(ctx))...)
}

func (launched) start(ctx context.Context, b *builder) error {
	if err := b.keeper.checkHugePages(b.guest.Spec); err != nil { // the coordinator may have skipped the check
		return err
	}
	return explainPurge(b.launch(ctx), b.guest.Cluster, b.guest.Spec, b.image)
}

func (launched) handBack(context.Context, guest.Machine) error { return nil }

func (launched) end(ctx context.Context, m guest.Machine) error { return m.Kill(ctx) }

func (launched) leave(context.Context, guest.Machine) error { return nil }

// adopted is for guests whose QEMU somebody else has started. The agent only connects to it.
type adopted struct{}

func (adopted) checkSpec(spec *api.GuestSpec) error {
	if !filepath.IsAbs(spec.Adopt) {
		return fault.New(fault.Invalid, "guest %s: adopt: path %q is not absolute", spec.GetName(), spec.Adopt)
	}
	allowed := &api.GuestSpec{
		Name: spec.Name, Adopt: spec.Adopt, ExcludedMemory: spec.ExcludedMemory, GuestAgent: spec.GuestAgent,
		Job: spec.Job, User: spec.User,
	}
	if !proto.Equal(spec, allowed) {
		return fault.New(fault.Invalid, "guest %s: an adopted guest keeps its machine; remove machine settings, cards and disks from its specification", spec.GetName())
	}
	return nil
}

func (adopted) checkLazy(spec *api.GuestSpec) error {
	return fault.New(fault.Invalid, "guest %s is adopted, so its owner provides its disks; leave out --lazy-disks", spec.Name)
}

func (o adopted) check(ctx context.Context, c *guestCheck) error {
	if c.image.GetPoweredOff() {
		return nil // it needs no QEMU
	}
	if err := c.keeper.Files.CheckSocket(ctx, c.spec.Adopt); err != nil {
		return err
	}
	status, err := o.status(ctx, c)
	if err != nil {
		return fault.Wrap(fault.Invalid, err, "no QEMU answers at %s", c.spec.Adopt)
	}
	if err := fitToAdopt(c.spec, status, c.image != nil); err != nil || c.reader == nil {
		return err
	}
	return o.checkWaiting(ctx, c)
}

// checkWaiting compares a QEMU that waits for a saved state with the image.
func (adopted) checkWaiting(ctx context.Context, c *guestCheck) (err error) {
	saved, err := savedMachine(c.image)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "fermata-check-") // the guest's own may belong to its last incarnation
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	m, err := qemu.Adopt(ctx, c.spec.Name, c.spec.Adopt, dir)
	if err != nil {
		return guest.MachineFault(err)
	}
	defer func() { err = errors.Join(err, m.Detach()) }()
	if err := saved.Compatible(m.State().Fingerprint); err != nil {
		return guest.MachineFault(err)
	}
	return diskmatch.Checkpoint{Reader: c.reader, Image: c.image, Disks: saved.Disks}.Compare(ctx, m.Disks())
}

// status asks a QEMU for its status. If the agent has adopted it already, it uses the
// existing connection, because a monitor serves only one. If that QEMU has exited, a new one may
// listen on the same socket.
func (o adopted) status(ctx context.Context, c *guestCheck) (vmm.Status, error) {
	if g, err := c.keeper.Host.Find(c.cluster, c.spec.Name); err == nil && ownerOf(g.Spec) == o {
		if status, err := g.Machine.Status(ctx); err != nil || status != vmm.StatusDead {
			return status, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, guest.StatusBudget)
	defer cancel()
	return qemu.AskStatus(ctx, c.spec.Adopt)
}

// start connects to the QEMU and does not change its state. A guest that is to be checkpointed must
// be running already, and one that is to be restored must wait for a saved state.
func (adopted) start(ctx context.Context, b *builder) error {
	g := b.guest
	if err := b.keeper.Files.CheckSocket(ctx, g.Spec.Adopt); err != nil {
		return fmt.Errorf("adopt: %w", err)
	}
	if err := freshDirectories(g.Dir); err != nil {
		return err
	}
	found, err := qemu.Adopt(ctx, g.Spec.Name, g.Spec.Adopt, g.Dir)
	if err != nil {
		return guest.MachineFault(err)
	}
	g.Machine = found
	status, err := found.Status(ctx)
	if err != nil {
		return err
	}
	if err := fitToAdopt(g.Spec, status, b.image != nil); err != nil || b.image == nil {
		return err
	}
	// The check has compared the disks, too, but their owner may have replaced them or QEMU since.
	return diskmatch.Checkpoint{Reader: b.reader, Image: b.image, Disks: b.saved.Disks, Progress: func(done, total int64) {
		b.updates.send(&api.CreateGuestsUpdate{Guest: g.Spec.Name, DoneBytes: uint64(done), TotalBytes: uint64(total)})
	}}.Compare(ctx, found.Disks())
}

// fitToAdopt refuses to adopt a QEMU in the wrong state. It must be running or, if restored is set,
// wait for a saved state.
func fitToAdopt(spec *api.GuestSpec, status vmm.Status, restored bool) error {
	switch {
	case !restored && status == vmm.StatusIncoming:
		return fault.New(fault.Invalid, "the QEMU at %s waits for a saved state; use `fermata restart` to restore a checkpoint into it", spec.Adopt)
	case !restored && status != vmm.StatusRunning:
		return fault.New(fault.Invalid, "the guest at %s is %s; resume it before you adopt it", spec.Adopt, status)
	case restored && status != vmm.StatusIncoming:
		return fault.New(fault.Invalid, "the QEMU at %s is %s, but only a new one can be restored; end it and start an identical QEMU there with -S -incoming defer", spec.Adopt, status)
	}
	return nil
}

func (adopted) handBack(ctx context.Context, m guest.Machine) error { return m.Continue(ctx) }

func (adopted) end(context.Context, guest.Machine) error { return nil }

func (adopted) leave(ctx context.Context, m guest.Machine) error {
	ctx, cancel := context.WithTimeout(ctx, guest.DiskBudget)
	defer cancel()
	return m.Disks().Release(ctx)
}
