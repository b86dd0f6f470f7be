// Package saveddisk reads a disk in a checkpoint as its guest saw it, and writes it to image files. It
// puts the disk together from what the guest has written and from the base image, wherever that is.
package saveddisk

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"fermata/cmd/internal/container/plan"
	"fermata/coordinator/spec"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
	"fermata/vmm/diskfile"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/blockdev"
)

// Content is the content of a disk, or of one of its layers.
//
// Concurrency: safe for use by several goroutines.
type Content interface {
	Size() int64
	// ReadAt reads a range that is inside the disk.
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	// Data returns the parts that may hold bytes other than zeros.
	Data(ctx context.Context) (extent.Set, error)
}

// Options names a disk in a checkpoint.
type Options struct {
	Guest, Disk string // an empty Disk stands for the first writable one
	// Bases are files that may be base images of the disk. Their content decides.
	Bases []string
	// Progress receives how much of a base image was read to identify it.
	Progress func(done, total int64)
}

// Disk is a disk in a checkpoint.
type Disk struct {
	Content
	// Form lists the images that an export imitates, the topmost first. Only the disk of an adopted
	// guest has more than one.
	Form []blockdev.Image

	adopted bool              // its guest was
	files   []*diskfile.Chain // all files outside the repository that are open
}

// Close closes the files of the disk.
func (d *Disk) Close() error {
	var errs []error
	for _, f := range d.files {
		errs = append(errs, f.Close())
	}
	return errors.Join(errs...)
}

// opener puts one Disk together.
type opener struct {
	Options
	disk   *Disk
	guest  manifest.Guest
	spec   spec.Disk // zero for an adopted guest
	reader *repository.Reader
}

// Open opens a disk of the checkpoint m. It reads a base image outside the repository whole, to check it.
func Open(ctx context.Context, r *repository.Repository, m *manifest.Manifest, opt Options) (_ *Disk, err error) {
	o := &opener{Options: opt, disk: &Disk{}}
	if err := o.find(m); err != nil {
		return nil, err
	}
	if o.reader, err = r.NewReader(ctx, m.Packs); err != nil {
		return nil, err
	}
	base, err := o.base(ctx)
	if err == nil {
		o.disk.Content, err = o.above(ctx, base)
	}
	if err != nil {
		return nil, errors.Join(err, o.disk.Close())
	}
	return o.disk, nil
}

// find finds the guest, and what the checkpoint says about its disk.
func (o *opener) find(m *manifest.Manifest) (err error) {
	if o.guest, err = pick("the checkpoint has no guest", o.Guest, m.Guests, func(g manifest.Guest) string { return g.Name }); err != nil {
		return err
	}
	cluster, err := spec.Decode("specification in the checkpoint", m.Spec)
	if err != nil {
		return fault.Wrap(fault.Corrupt, err, "")
	}
	g, err := pick("its specification has no guest", o.Guest, cluster.Guests, func(g spec.Guest) string { return g.Name })
	if err != nil {
		return err
	}
	lacks := "guest " + o.Guest + " has no disk"
	if o.Disk == "" && len(g.Disks) > 1 && g.Disks[1].Name == spec.ChangesDisk && g.CloudInit != nil &&
		g.CloudInit.User == plan.Login {
		return fault.WithHint(fault.New(fault.Invalid, "guest %s is a container, so none of its disks has all its files", o.Guest),
			"copy them with fermata cp, or name a disk with --disk")
	}
	if g.Adopt == "" {
		if i := slices.IndexFunc(g.Disks, func(d spec.Disk) bool { return !d.ReadOnly }); o.Disk == "" && i >= 0 {
			o.Disk = g.Disks[i].Name
		}
		o.spec, err = pick(lacks, o.Disk, g.Disks, func(d spec.Disk) string { return d.Name })
		format := diskfile.QCOW2 // of an overlay
		if o.spec.ReadOnly && o.spec.Format != string(format) {
			format = diskfile.Raw
		}
		o.disk.Form = []blockdev.Image{{Format: string(format)}}
		return err
	}
	if o.guest.PoweredOff {
		return fault.New(fault.NotFound, "%s, because it was adopted and had powered off", lacks)
	}
	o.disk.adopted = true
	var machine qemu.Fingerprint
	if err := json.Unmarshal(o.guest.Machine, &machine); err != nil {
		return fault.Wrap(fault.Corrupt, err, "machine fingerprint")
	}
	if i := slices.IndexFunc(machine.Disks, func(d blockdev.Disk) bool { return !d.ReadOnly }); o.Disk == "" && i >= 0 {
		o.Disk = machine.Disks[i].Name
	}
	d, err := pick(lacks, o.Disk, machine.Disks, func(d blockdev.Disk) string { return d.Name })
	if err == nil && d.ReadOnly {
		return fault.New(fault.NotFound, "a checkpoint does not contain the read-only disks of an adopted guest; this one was %q on node %s", d.Top().Path, o.guest.Node)
	}
	if o.disk.Form = d.Images; len(d.Images) == 0 {
		o.disk.Form = []blockdev.Image{{Format: "unknown"}}
	}
	return err
}

// pick returns the element with a name. The error begins with lacks, and lists the names.
func pick[T any](lacks, name string, all []T, nameOf func(T) string) (found T, err error) {
	var names []string
	for _, e := range all {
		if nameOf(e) == name {
			return e, nil
		}
		names = append(names, nameOf(e))
	}
	if len(names) == 0 {
		names = []string{"none"}
	}
	return found, fault.WithHint(fault.New(fault.NotFound, "%s", strings.TrimSpace(lacks+" "+name)), "it has "+strings.Join(names, ", "))
}

// object returns the disk's image of a kind.
func (o *opener) object(kind manifest.Kind) (ref repository.Ref, found bool) {
	image, found := o.guest.Object(kind, o.Disk)
	return image.Ref(), found
}
