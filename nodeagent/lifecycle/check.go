package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/storage"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu"
)

// Check checks whether Create could carry out the same request once the cluster's present guests on
// this node are gone. A restart calls it before it destroys a guest. Check changes nothing, does
// not wait for the cluster's turn and may run concurrently with any other call.
//
// It finds every problem that can be found without starting a guest: guests that do not fit into the
// node's memory or file systems, machines that this QEMU does not support or that differ from the
// checkpoint's, missing or unfit files, missing firmware and bridges, and missing pages. With read_data
// it also reads all pages, which reveals damaged ones. It reads less where the restore will; see depths.
func (k *Keeper) Check(ctx context.Context, req *api.CheckGuestsRequest, report func(*api.CheckGuestsUpdate) error) error {
	create := req.GetCreate()
	if err := errors.Join(guest.CheckName("cluster", create.GetCluster()), checkCreate(create)); err != nil {
		return err
	}
	ctx, err := k.asUser(ctx, create)
	if err != nil {
		return err
	}
	report, stop := withLifeSigns(report)
	defer stop()
	k.Images.ForgetDevices()
	space, err := k.spaceFor(create.Cluster)
	if err != nil {
		return err
	}
	images, err := k.toRead(create, space)
	if err != nil {
		return err
	}
	_, err = k.loading(create)
	_, pinErr := k.choosePins(create.Guests, create.Cluster)
	errs := []error{err, pinErr, k.checkRoom(create), k.checkNetworks(create)}
	source, err := k.openImages(ctx, create)
	reader := source.Reader
	errs = append(errs, err)
	for i, spec := range create.Guests {
		check := &guestCheck{keeper: k, cluster: create.Cluster, spec: spec, reader: reader, space: space}
		if len(create.Images) > 0 {
			check.image = create.Images[i]
		}
		if err := ownerOf(spec).check(ctx, check); err != nil {
			errs = append(errs, fmt.Errorf("guest %s: %w", spec.Name, err))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if reader != nil {
		depths, err := k.depths(ctx, req, source)
		if err == nil {
			err = k.checkImages(ctx, reader, images, depths, space, report)
		}
		if err != nil {
			return err
		}
	}
	if err := space.check(k.Host.Node); err != nil {
		return err
	}
	k.checked.leave(create.Cluster, reader)
	return report(&api.CheckGuestsUpdate{Checked: true})
}

// lifeSignEvery is the interval at which a check repeats its last update. Reading a large base
// image may take long, and the coordinator gives up a node that is silent.
const lifeSignEvery = 10 * time.Second

// withLifeSigns returns a function that calls report. Until stop is called, it also repeats the
// last update every lifeSignEvery. Calls of report are never concurrent.
func withLifeSigns(report func(*api.CheckGuestsUpdate) error) (serial func(*api.CheckGuestsUpdate) error, stop func()) {
	var mu sync.Mutex                // serialises report
	last := &api.CheckGuestsUpdate{} // guarded by mu
	serial = func(u *api.CheckGuestsUpdate) error {
		mu.Lock()
		defer mu.Unlock()
		last = u
		return report(u)
	}
	ended, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		ticker := time.NewTicker(lifeSignEvery)
		defer ticker.Stop()
		for {
			select {
			case <-ended:
				return
			case <-ticker.C:
				mu.Lock()
				_ = report(last) // if the receiver has gone, the call's context ends
				mu.Unlock()
			}
		}
	}()
	return serial, func() {
		close(ended)
		<-done
	}
}

// checkRoom refuses guests that do not fit into the node's memory even when the cluster's present
// guests are gone.
func (k *Keeper) checkRoom(req *api.CreateGuestsRequest) error {
	free := k.Host.MemoryFree()
	if c := k.Host.Cluster(req.Cluster); c != nil {
		if req.InPlace { // see guest.Cluster.KeepMemory
			free = max(free, 0)
		}
		free += c.Memory()
	}
	left := uint64(max(free, 0))
	for _, spec := range req.Guests {
		if spec.MemoryBytes > left {
			return k.noRoom(req.Cluster, spec, left)
		}
		left -= spec.MemoryBytes
	}
	return nil
}

// noRoom returns the error for a guest that needs more than the left bytes.
func (k *Keeper) noRoom(cluster string, spec *api.GuestSpec, left uint64) error {
	return fault.New(fault.NoSpace, "guest %s of cluster %s needs %d MiB of memory, but node %s has %d MiB free for it",
		spec.Name, cluster, spec.MemoryBytes>>20, k.Host.Node, left>>20)
}

func (k *Keeper) checkNetworks(req *api.CreateGuestsRequest) error {
	errs := []error{k.Wire.CheckGateways(req), k.Wire.CheckKernelNetworks(req)}
	for _, bridge := range bridgesOf(req) {
		_, err := k.Wire.Bridge(bridge)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// bridgesOf returns the bridges that the uplinks and cards of a request use, each once.
func bridgesOf(req *api.CreateGuestsRequest) (names []string) {
	for _, u := range req.Uplinks {
		names = append(names, u.GetBridge())
	}
	for _, g := range req.Guests {
		for _, n := range g.Nics {
			if n.Bridge != "" {
				names = append(names, n.Bridge)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// guestCheck checks whether one guest could be created.
type guestCheck struct {
	keeper  *Keeper
	cluster string
	spec    *api.GuestSpec
	image   *api.GuestImage    // nil if the guest boots afresh
	reader  *repository.Reader // of image; nil if the guest boots afresh or the packs cannot be opened
	space   *space             // counts what the guest needs
}

// bootFiles checks that the files for a fresh boot can be opened. An image contains its own.
func (c *guestCheck) bootFiles(ctx context.Context) error {
	if c.image != nil {
		return nil
	}
	var errs []error
	for _, path := range []string{c.spec.Kernel, c.spec.Initrd} {
		if path != "" {
			errs = append(errs, c.bootFile(ctx, path))
		}
	}
	return errors.Join(errs...)
}

// boot checks the contents of the files for a fresh boot, and that the node has the firmware for them.
func (c *guestCheck) boot(ctx context.Context) (err error) {
	k, g := c.keeper, c.spec
	if err := k.Files.CheckBootFiles(ctx, g.Kernel, g.Initrd); err != nil {
		return err
	}
	bases := make([]*qemu.Image, len(g.Disks))
	defer func() {
		for _, chain := range bases {
			k.Files.CloseChain(chain)
		}
	}()
	for i, d := range g.Disks {
		if bases[i], err = k.Images.OpenDisk(ctx, nil, d, nil); err == nil {
			err = k.Files.CheckContent(ctx, bases[i], g.Kernel != "" || i > 0)
		}
		if err != nil {
			return fmt.Errorf("disk %s: %w", d.Name, err)
		}
	}
	if c.reader == nil && slices.ContainsFunc(g.Disks, func(d *api.DiskSpec) bool { return d.Image != "" }) {
		return nil // Check reports why
	}
	_, _, err = k.firmwareFor(ctx, g, c.reader, bases)
	return err
}

func (c *guestCheck) disks(ctx context.Context) error {
	var errs []error
	for _, d := range c.spec.Disks {
		chain, err := c.keeper.Images.OpenDisk(ctx, c.image, d, nil)
		if err == nil && !d.ReadOnly {
			err = c.overlay(ctx, d, chain)
		}
		c.keeper.Files.CloseChain(chain)
		if err != nil {
			errs = append(errs, fmt.Errorf("disk %s: %w", d.Name, err))
		}
	}
	return errors.Join(errs...)
}

// overlay checks that the overlay of a disk can be created and fits into its quota.
func (c *guestCheck) overlay(ctx context.Context, d *api.DiskSpec, base *qemu.Image) error {
	if file := storage.Find(c.image, storage.KindDisk, d.Name); file != nil {
		return c.overlayFile(ctx, d, file)
	}
	if c.image != nil && c.reader == nil {
		return nil // Check reports why
	}
	layout, err := c.keeper.planOverlay(ctx, c.reader, c.image, d, base)
	if err != nil {
		return err
	}
	c.space.state.needed.Add(layout.TableBytes())
	return hostfile.CheckQuota(uint64(layout.Bytes()), d.QuotaBytes)
}

// overlayFile checks an overlay that the image holds as a file.
func (c *guestCheck) overlayFile(ctx context.Context, d *api.DiskSpec, file *api.ImageObject) error {
	if err := hostfile.CheckQuota(file.SizeBytes, d.QuotaBytes); err != nil || c.reader == nil {
		return err
	}
	ref, err := storage.RefOf(file)
	if err != nil {
		return err
	}
	head, err := c.reader.ReadHead(ctx, ref, qcow2.MaxHeaderBytes)
	if err != nil {
		return err
	}
	return hostfile.CheckOverlay(bytes.NewReader(head), d)
}

// bootFile checks that a file can be opened, and counts the space for the guest's copy.
func (c *guestCheck) bootFile(ctx context.Context, path string) error {
	size, err := c.keeper.Files.Size(ctx, path)
	c.space.state.needed.Add(size)
	return err
}

// machine compares the machine that would be created with the one in the image.
func (c *guestCheck) machine(ctx context.Context) error {
	k := c.keeper
	g := &guest.Guest{Cluster: c.cluster, Spec: c.spec, Dir: k.Host.Dir(c.cluster, c.spec.Name)}
	if c.spec.Kernel != "" || storage.Find(c.image, storage.KindBootFile, storage.BootKernel) != nil {
		g.Boot.Kernel = filepath.Join(g.Dir, storage.BootKernel)
	}
	if c.spec.Initrd != "" || storage.Find(c.image, storage.KindBootFile, storage.BootInitrd) != nil {
		g.Boot.Initrd = filepath.Join(g.Dir, storage.BootInitrd)
	}
	g.Boot.Seed = seedPath(g, c.image)
	var disks []qemu.Disk
	for _, d := range c.spec.Disks {
		disks = append(disks, diskOf(g, d))
	}
	var cards []qemu.NIC
	for _, n := range c.spec.Nics {
		cards = append(cards, wire.CardOf(n))
	}
	cfg := k.machineConfig(g, disks, cards, k.Host.MemoryPath(c.cluster, c.spec.Name))
	if c.image == nil {
		_, err := cfg.Preview(ctx, c.space.memory.freed)
		return previewFault(err)
	}
	was, err := savedMachine(c.image)
	if err != nil {
		return err
	}
	is, err := cfg.Like(was).Preview(ctx, c.space.memory.freed)
	if err != nil {
		return previewFault(err)
	}
	is.KernelSHA256, is.InitrdSHA256 = was.KernelSHA256, was.InitrdSHA256 // the image holds these files
	if err := was.Compatible(is); err != nil {
		return fault.Wrap(fault.Mismatch, err, "node %s", k.Host.Node)
	}
	return nil
}

// previewFault adds the class to an error of Preview. An unsupported machine is a mismatch, not an
// invalid specification, because another node may support it.
func previewFault(err error) error {
	if errors.Is(err, vmm.ErrUnsupported) {
		return fault.Wrap(fault.Mismatch, err, "")
	}
	if errors.Is(err, vmm.ErrNoSpace) || errors.Is(err, vmm.ErrUnfitMemory) {
		return guest.MachineFault(err)
	}
	return fault.Wrap(fault.Invalid, err, "")
}
