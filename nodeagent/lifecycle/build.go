package lifecycle

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"

	"google.golang.org/protobuf/encoding/protojson"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/consolelog"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/storage"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/guestport"
	"fermata/vmm/qemu"
)

// builder creates one guest. If it fails, destroyGuest removes what it has created.
type builder struct {
	keeper      *Keeper
	cluster     *guest.Cluster
	guest       *guest.Guest
	image       *api.GuestImage    // nil for a fresh boot
	saved       qemu.Fingerprint   // of the machine in image
	reader      *repository.Reader // nil if nothing comes from the repository
	packs       []string           // of reader
	morePacksIn string             // likewise
	loading     api.DiskLoading
	secret      []byte // from which the keys in a new seed follow
	updates     *reporter
	networks    wire.Networks
	devices     []byte // of image; nil until readDevices has succeeded

	launched *qemu.Machine // the guest's, once launchIn has started it
	copied   bool          // see api.CreateGuestsRequest.NewGeneration
	limited  bool          // see filler.Job
	earlier  earlier

	metered sync.Once
	meter   *storage.Meter // see progress; set by metered
}

// make creates the guest, paused and with closed ingress, and adds it to the complete guests.
func (b *builder) make(ctx context.Context, l loader) (err error) {
	k, g := b.keeper, b.guest
	if b.image != nil {
		if b.saved, err = savedMachine(b.image); err != nil {
			return err
		}
	}
	spec, err := encodeSpec(g.Spec)
	if err != nil {
		return err
	}
	rec := journal.Guest{Cluster: b.cluster.Name, Name: g.Spec.Name, Spec: spec, Epoch: g.Epoch}
	if err := l.start(ctx, b, rec); err != nil {
		return err
	}
	if rec.Machine, err = json.Marshal(g.Machine.State()); err != nil {
		return fmt.Errorf("encode machine: %w", err)
	}
	if rec.ExcludedMemory, rec.Zeroed, err = b.hide(ctx); err != nil {
		return err
	}
	if err := l.load(ctx, b, rec); err != nil {
		return err
	}
	if err := b.placeSavedConsole(ctx); err != nil {
		return err
	}
	g.Image.Store(b.image)
	g.Bases.Use(g.Machine.State().Config.Disks)
	rec.Created, rec.Lacked, rec.Bases = true, g.Lacked, g.Bases.Record()
	rec.Quiesced = b.image != nil && g.Spec.Hooks != nil // as it was at the cut
	if err := k.Host.Journal.PutGuest(rec); err != nil {
		return err
	}
	if err := failpoint.Inject(ctx, failpoint.AgentAfterCreate); err != nil {
		return err
	}
	k.Host.OpenTool(b.cluster, g)
	k.Host.OpenHooks(g, rec.Quiesced)
	b.cluster.Complete(g)
	k.Host.Watch(b.cluster, g)
	k.identifyLater(g)
	b.updates.send(createdUpdate(g))
	return nil
}

// hide excludes the memory ranges in the specification and, if the guest is restored, those that it
// had registered before the checkpoint. registered are the latter. zeroed are all ranges missing in
// the checkpoint, which the guest finds filled with zeros.
func (b *builder) hide(ctx context.Context) (registered, zeroed []extent.Extent, err error) {
	set, err := guest.Addresses(b.image.GetExcludedMemory())
	if err != nil {
		return nil, nil, err
	}
	var restored extent.Set
	if b.image != nil {
		given, err := guest.Addresses(b.guest.Spec.GetExcludedMemory())
		if err != nil {
			return nil, nil, err
		}
		restored = set.Union(given)
	}
	if err := b.keeper.Host.Hide(ctx, b.guest, set, restored); err != nil {
		return nil, nil, err
	}
	return slices.Collect(set.All()), slices.Collect(restored.All()), nil
}

// launch starts the guest's QEMU.
func (b *builder) launch(ctx context.Context) (err error) {
	k, g := b.keeper, b.guest
	memDir := k.Host.MemoryPath(b.cluster.Name, g.Spec.Name)
	if err := freshDirectories(g.Dir, memDir); err != nil {
		return err
	}
	// This takes all processors. QEMU's start takes one, so the filler starts beside that.
	if err := b.placeFiles(ctx); err != nil {
		return err
	}
	if b.lazyMemory() {
		return b.launchLazily(ctx, memDir)
	}
	return b.launchIn(ctx, memDir)
}

// launchIn is launch once the guest has its directories and boot files.
func (b *builder) launchIn(ctx context.Context, memDir string) (err error) {
	k, g := b.keeper, b.guest
	if err := b.placeSeed(ctx); err != nil {
		return err
	}
	disks, err := b.placeDisks(ctx)
	defer k.Files.CloseDisks(disks)
	if err != nil {
		return err
	}
	cfg := k.machineConfig(g, disks, nil, memDir)
	if b.image != nil {
		cfg = cfg.Like(b.saved).WithFilesOf(b.saved)
		if cfg.Incoming = true; b.copied {
			cfg = cfg.NewGeneration()
		}
	} else if cfg.UEFI, err = b.chooseFirmware(ctx, disks); err != nil {
		return err
	}
	cards, err := b.networks.MakeCards(g, cfg)
	defer func() { err = errors.Join(err, wire.CloseCards(cards)) }()
	if err != nil {
		return err
	}
	cfg.NICs = cards
	if err := k.Jobs.AddGuest(g.Spec.Job, memDir); err != nil {
		return err
	}
	launched, err := qemu.Launch(ctx, cfg)
	if err != nil {
		return fmt.Errorf("launch: %w", guest.MachineFault(err))
	}
	g.Machine, b.launched = launched, launched
	if err := k.joinJob(g); err != nil {
		return err
	}
	if err := consolelog.Begin(launched.ConsolePath(), k.Wire.ConsoleBytes); err != nil {
		return fmt.Errorf("prepare the console: %w", err)
	}
	if err := errors.Join(launched.Pin(ctx), explainSilence(g)); err != nil {
		return err
	}
	return k.Wire.Belongs(g)
}

func freshDirectories(dirs ...string) error {
	for _, dir := range dirs {
		if err := os.RemoveAll(dir); err != nil {
			return fmt.Errorf("clear %s: %w", dir, err)
		}
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("create directory: %w", err)
		}
	}
	return nil
}

// machineConfig converts the specification of a guest that boots afresh to the driver's
// configuration. For a restored guest, see qemu.Config.Like.
func (k *Keeper) machineConfig(g *guest.Guest, disks []qemu.Disk, cards []qemu.NIC, memDir string) qemu.Config {
	return qemu.Config{
		Binary: k.Binary, Name: g.Spec.Name,
		Accel: qemu.Accel(g.Spec.Accel), Machine: g.Spec.Machine, CPU: g.Spec.Cpu,
		MemoryBytes: g.Spec.MemoryBytes, VCPUs: int(g.Spec.Vcpus), Topology: topologyOf(g.Spec), Pinning: g.Pinning,
		Kernel: g.Boot.Kernel, Initrd: g.Boot.Initrd, Cmdline: g.Spec.Cmdline,
		Display: g.Spec.Display, RNG: g.Spec.Rng, GenerationID: generationID(g.Spec),
		Disks: withSeed(disks, g), NICs: cards, GuestAgent: g.Spec.GuestAgent, ToolPort: toolPort(g.Spec), PanicDevice: true,
		WatchdogDevice: g.Spec.WatchdogDevice,
		Dir:            g.Dir, MemoryDir: memDir, Info: &k.QEMU, Confine: k.Jail.of(g.Cluster, g.Spec),
		AnonymousRAM: k.AnonymousRAM,
	}
}

// savedMachine returns the fingerprint of the machine in an image.
func savedMachine(image *api.GuestImage) (qemu.Fingerprint, error) {
	var d qemu.Fingerprint
	if err := json.Unmarshal(image.Machine, &d); err != nil {
		return d, fault.Wrap(fault.Corrupt, err, "machine fingerprint")
	}
	return d, nil
}

// toolPort returns the name of the port for the guest's tool, or "" if the guest gets none.
func toolPort(spec *api.GuestSpec) string {
	if spec.GetGuestTool() {
		return guestport.PortName
	}
	return ""
}

func encodeSpec(spec *api.GuestSpec) (json.RawMessage, error) {
	b, err := protojson.Marshal(spec)
	if err != nil {
		return nil, fmt.Errorf("encode guest %s: %w", spec.GetName(), err)
	}
	return b, nil
}
