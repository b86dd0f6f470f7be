package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

// Check checks whether Create could carry out the same request once the cluster's present guests on
// this node are gone. A restart calls it before it destroys a guest. Check changes nothing, does
// not wait for the cluster's turn and may run concurrently with any other call.
//
// It finds every problem that can be found without starting QEMU: guests that do not fit into the
// node's memory, machines that this QEMU does not support or that differ from the checkpoint's,
// missing files and bridges, and missing pages. With read_data it also reads all pages, which
// reveals damaged ones.
func (k *Keeper) Check(ctx context.Context, req *api.CheckGuestsRequest, report func(*api.CheckGuestsUpdate) error) error {
	create := req.GetCreate()
	if err := errors.Join(guest.CheckName("cluster", create.GetCluster()), checkCreate(create)); err != nil {
		return err
	}
	report, stop := withLifeSigns(report)
	defer stop()
	freed, err := k.freedBy(create.Cluster)
	if err != nil {
		return err
	}
	errs := []error{k.checkRoom(create, freed), k.checkBridges(create)}
	reader, err := k.openImages(ctx, create)
	errs = append(errs, err)
	for i, spec := range create.Guests {
		check := &guestCheck{keeper: k, cluster: create.Cluster, spec: spec, reader: reader, freed: freed.memoryFiles}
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
		if err := checkImages(ctx, reader, req, report); err != nil {
			return err
		}
	}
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

// freed is the memory that becomes free when a cluster's guests end, in bytes.
type freed struct {
	memory      uint64 // their size, as it counts towards the node's memory for guests
	memoryFiles uint64 // space that their memory files take in MemoryDir
}

func (k *Keeper) freedBy(name string) (f freed, err error) {
	c := k.Host.Cluster(name)
	if c == nil {
		return f, nil
	}
	f.memory = uint64(c.Memory())
	for _, g := range c.All() {
		err := filepath.WalkDir(k.Host.MemoryPath(name, g.Spec.Name), func(path string, d fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil // the guest has ended meanwhile, or was adopted
			}
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			var st unix.Stat_t
			if err := unix.Stat(path, &st); err != nil && !errors.Is(err, unix.ENOENT) {
				return err
			}
			f.memoryFiles += uint64(st.Blocks) * 512 // the unit of st_blocks (inode(7))
			return nil
		})
		if err != nil {
			return f, fmt.Errorf("measure memory of guest %s: %w", g.Spec.Name, err)
		}
	}
	return f, nil
}

// checkRoom refuses guests that do not fit into the node's memory even when the cluster's present
// guests are gone.
func (k *Keeper) checkRoom(req *api.CreateGuestsRequest, f freed) error {
	left := uint64(max(k.Host.MemoryFree(), 0)) + f.memory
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

func (k *Keeper) checkBridges(req *api.CreateGuestsRequest) error {
	wanted := map[string]bool{}
	for _, u := range req.Uplinks {
		wanted[u.GetBridge()] = true
	}
	for _, g := range req.Guests {
		for _, n := range g.Nics {
			if n.Bridge != "" {
				wanted[n.Bridge] = true
			}
		}
	}
	var errs []error
	for bridge := range wanted {
		_, err := k.Wire.Bridge(bridge)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// guestCheck checks whether one guest could be created.
type guestCheck struct {
	keeper  *Keeper
	cluster string
	spec    *api.GuestSpec
	image   *api.GuestImage    // nil if the guest boots afresh
	reader  *repository.Reader // of image; nil if the guest boots afresh or the packs cannot be opened
	freed   uint64             // size of the memory files that will be gone by then, in bytes
}

// bootFiles checks that the files for a fresh boot can be opened. An image contains its own.
func (c *guestCheck) bootFiles() error {
	if c.image != nil {
		return nil
	}
	var errs []error
	for _, path := range []string{c.spec.Kernel, c.spec.Initrd} {
		if path != "" {
			errs = append(errs, c.readable(path))
		}
	}
	return errors.Join(errs...)
}

func (c *guestCheck) disks(ctx context.Context) error {
	var errs []error
	for _, d := range c.spec.Disks {
		chain, err := hostfile.OpenChain(c.keeper.Rules, d.Path, qemu.DiskFormat(d.Format))
		if err == nil {
			err = c.keeper.Images.Check(ctx, c.image, d.Name, chain)
		}
		if err == nil && !d.ReadOnly {
			err = c.overlay(ctx, d, chain)
		}
		if err := errors.Join(err, hostfile.CloseDisks([]qemu.Disk{{Backing: chain}})); err != nil {
			errs = append(errs, fmt.Errorf("disk %s: %w", d.Name, err))
		}
	}
	return errors.Join(errs...)
}

// overlay checks that the overlay of a disk can be created and fits into its quota.
func (c *guestCheck) overlay(ctx context.Context, d *api.DiskSpec, base *qemu.Image) error {
	if file := storage.Find(c.image, storage.KindDisk, d.Name); file != nil {
		return hostfile.CheckQuota(file.SizeBytes, d.QuotaBytes)
	}
	if c.image != nil && c.reader == nil {
		return nil // Check reports why
	}
	layout, err := planOverlay(ctx, c.reader, c.image, d, base)
	if err != nil {
		return err
	}
	return hostfile.CheckQuota(uint64(layout.Bytes()), d.QuotaBytes)
}

// readable returns an error if a file cannot be opened.
func (c *guestCheck) readable(path string) error {
	f, err := c.keeper.Rules.Open(path)
	if err != nil {
		return err
	}
	return f.Close()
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
	var disks []qemu.Disk
	for _, d := range c.spec.Disks {
		disks = append(disks, diskOf(g, d))
	}
	var cards []qemu.NIC
	for _, n := range c.spec.Nics {
		cards = append(cards, qemu.NIC{Name: n.Name, MAC: n.Mac, MTU: int(n.Mtu), TAP: n.Bridge != ""})
	}
	cfg := k.machineConfig(g, disks, cards, k.Host.MemoryPath(c.cluster, c.spec.Name))
	if c.image == nil {
		_, err := cfg.Preview(ctx, c.freed)
		return previewFault(err)
	}
	was, err := savedMachine(c.image)
	if err != nil {
		return err
	}
	cfg.PanicDevice = was.HasPanicDevice()
	is, err := cfg.Preview(ctx, c.freed)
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

// checkImages checks that the packs contain everything that the images need.
func checkImages(ctx context.Context, reader *repository.Reader, req *api.CheckGuestsRequest, report func(*api.CheckGuestsUpdate) error) error {
	var total uint64
	for _, image := range req.Create.Images {
		for _, o := range image.GetObjects() {
			total += o.SizeBytes
		}
	}
	updates := newReporter(func(u *api.CreateGuestsUpdate) error {
		return report(&api.CheckGuestsUpdate{DoneBytes: u.DoneBytes, TotalBytes: u.TotalBytes})
	})
	done := storage.NewMeter(total, func(done, total uint64) {
		updates.send(&api.CreateGuestsUpdate{DoneBytes: done, TotalBytes: total})
	})
	g, gctx := errgroup.WithContext(ctx)
	for _, image := range req.Create.Images {
		g.Go(func() error {
			for _, o := range image.GetObjects() {
				if err := checkObject(gctx, reader, o, req.ReadData, done.Piece()); err != nil {
					return fmt.Errorf("guest %s: %s %s: %w", image.Guest, o.Kind, o.Name, err)
				}
			}
			return nil
		})
	}
	return errors.Join(g.Wait(), updates.err())
}

func checkObject(ctx context.Context, reader *repository.Reader, o *api.ImageObject, read bool, done func(int64)) error {
	ref, err := storage.RefOf(o)
	if err != nil {
		return err
	}
	if read {
		return reader.ReadImage(ctx, ref, nowhere{}, repository.ReadOptions{Progress: done})
	}
	if _, err := reader.UniquePages(ctx, []repository.Ref{ref}); err != nil {
		return err
	}
	done(ref.Size)
	return nil
}

// nowhere discards data that is read only to verify it.
type nowhere struct{}

// WriteAt implements io.WriterAt.
func (nowhere) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }
