// Package spec defines the specification of a cluster: its guests, networks and disks, the
// nodes on which guests may run, and how long a checkpoint may pause them.
//
// Decode reads YAML strictly. It refuses unknown keys, duplicate keys and values
// out of range, and reports all of them at once with their lines. The result is complete:
// defaults are filled in, a count of guests is expanded to that many guests, and every
// network card has a MAC address. Encode writes this complete form, and Decode turns it
// back into the same Spec.
package spec

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"time"

	"fermata/imageio/extent"
	"fermata/protocol/api"
	"fermata/protocol/outside"
	"fermata/protocol/typed"
)

// Limits of a specification. They bound the memory that a file can take up in the
// coordinator, and are far above the limits of one QEMU or one command line.
const (
	MaxBytes = 1 << 20 // of the YAML, as given or canonical; etcd accepts values up to 1.5 MiB

	maxGuests   = 1024
	maxNetworks = 64
	minQuota    = 1 << 20 // an empty overlay and its tables
	maxQuota    = 1 << 46 // 64 TiB, larger than any disk
	quotaStep   = 1 << 16 // cluster size of an overlay
	maxDisks    = 14      // per guest: the machine has 28 free slots, half of them for disks
	maxNICs     = 8       // per guest
	maxVCPUs    = 255
	maxRanges   = 64   // of excluded memory, per guest
	maxCmdline  = 2047 // COMMAND_LINE_SIZE of Linux on x86 is 2048, including the final NUL
	maxPath     = 4095 // PATH_MAX, without the final NUL

	minMemory = 16 << 20
	maxMemory = 16 << 40
	// memoryStep is the size of a large page on x86. Memory of any other size cannot be on
	// hugetlbfs, and the last step of dirty tracking would be incomplete.
	memoryStep = 2 << 20

	maxAddress = 1 << 52 // physical addresses of x86-64

	minMTU = 576   // RFC 791: every IPv4 host accepts this size
	maxMTU = 65520 // as for IP over InfiniBand; with its headers, such a frame is still shorter than QEMU's limit

	minPauseBudget = 10 * time.Millisecond // see place.pauseBudget
	maxPauseBudget = time.Hour
	maxSkewBudget  = time.Hour
)

// Defaults for values that the file omits. Machine type and CPU model are fallbacks for nodes that
// report nothing better. They never change, because stored specifications may rely on them.
const (
	defaultAccel       = "auto"
	defaultMachine     = "pc-q35-7.2"
	defaultCPU         = "qemu64" // runs under both KVM and TCG
	defaultMTU         = 1500
	defaultPauseBudget = 10 * time.Second
	defaultSkewBudget  = 5 * time.Second
)

// Policy says how guests are distributed over the nodes.
type Policy string

// The placement policies.
const (
	Spread Policy = "spread" // evenly over the nodes, by their processors; the default
	Pack   Policy = "pack"   // on as few nodes as possible
)

// AntiAffinity says whether each guest of a cluster gets a node of its own. Empty means that guests
// may share nodes.
type AntiAffinity string

// The kinds of anti-affinity.
const (
	Preferred AntiAffinity = "preferred" // if there are enough nodes
	Required  AntiAffinity = "required"  // otherwise the cluster does not start
)

// Spec is a complete cluster specification, as returned by Decode.
type Spec struct {
	Name         string
	Networks     []Network
	Guests       []Guest // in the order of the file, which determines the index
	Policy       Policy  // of placement
	AntiAffinity AntiAffinity
	Policies     Policies
}

// Network is one layer-2 network of the cluster.
type Network struct {
	Name string
	MTU  uint32
	// OpenMTU says that the specification names no MTU. MTU is then 1500 until WidenNetworks or UseKernel decides.
	OpenMTU bool

	Transport Transport
	Queues    uint32 // pairs of queues of each card, unless the transport is the switch; 0: one

	// Uplink is the bridge to which one node connects the network, by its name in the
	// agents' configuration; empty: none. Outside is the policy for this uplink.
	Uplink  string
	Outside outside.Policy
	// Bridge is the bridge that carries the network on every node instead of the fabric.
	// Frames in flight on a bridge are not recorded. Cannot be combined with Uplink.
	Bridge string
	// Gateway is nil if the network has none. Outside is the policy for its NAT and its forwarded ports.
	Gateway *Gateway
}

// Policies limit the effects of a checkpoint on the cluster, and say what the coordinator does
// without a command.
type Policies struct {
	// PauseBudget is how long a guest may be paused. A guest that is paused longer is
	// resumed, and the checkpoint fails.
	PauseBudget time.Duration
	// SkewBudget is the maximum time between the cuts of the first and the last guest, by
	// the clocks of their nodes. A checkpoint whose cuts are further apart fails. No guest
	// is paused for it. 0: only the pause budget limits this time.
	SkewBudget time.Duration
	// GuestTimeout is the silence after which the guests take each other for dead. A checkpoint that
	// interrupts a guest for longer has a warning. 0: there is none.
	GuestTimeout time.Duration
	Outside      outside.Policy // default for uplinks without a policy
	Checkpoint   Schedule
	Recovery     Recovery
	Fence        Fence
}

// Guest is one virtual machine.
type Guest struct {
	Name           string
	Accel          string // kvm, tcg or auto
	Machine        string // versioned machine type
	CPU            string // CPU model and its flags, separated by commas
	MemoryBytes    uint64
	VCPUs          uint32
	Kernel         string // path on the node; empty: boot from the first disk
	Initrd         string // path on the node
	Cmdline        string
	Disks          []Disk
	NICs           []NIC
	Node           string // the only node it may run on; empty: any
	GuestAgent     bool   // the guest runs QEMU's guest agent
	GuestTool      bool   // the guest has a port for fermata-guest
	WatchdogDevice bool   // the guest has a device that ends it if it hangs
	Hooks          *Hooks // nil: none; shared between guests

	Container *Container // nil: none; shared between guests

	Firmware              string     // bios or uefi; empty: what the disks need
	Display, RNG, VMGenID Choice     // see Spec.AddStandardDevices
	CloudInit             *CloudInit // nil: no seed; shared between guests

	Topology  Topology
	Pin       bool // each vCPU has a processor of the node to itself, and memory is on the same NUMA node
	HugePages bool // it runs only on nodes whose guests get huge pages

	// OpenMachine and OpenCPU are set while Machine and CPU are only fallbacks, which the
	// coordinator replaces by what the nodes offer. Encode omits such values.
	OpenMachine, OpenCPU bool
	// RequestedCPU is the file's value if the coordinator has expanded it to CPU, and otherwise empty.
	RequestedCPU string

	// ExcludedMemory is never read. A restart fills it with zeros. The ranges are whole pages of
	// guest-physical memory, in the order of the file.
	ExcludedMemory []extent.Extent

	// Adopt is the QMP socket, on Node, of a QEMU that was started outside Fermata. The
	// machine of this guest is not specified here, because it already exists.
	Adopt string
}

// Disk is one disk of a guest.
type Disk struct {
	Name     string
	ReadOnly bool

	// A disk has at most one base image, which is never written. Without one, it is empty at first.
	Image  string // name of a base image in the repository
	Path   string // base image on the node
	Format string // of Path: raw or qcow2

	SizeBytes uint64 // 0: the size of the base image
	Bus       string // virtio-scsi; empty: virtio-blk
	CDROM     bool   // implies ReadOnly and virtio-scsi
	NoFlush   bool   // the node ignores the guest's requests to flush the disk

	// WriteError and ReadError say what happens when the node cannot execute a write or a
	// read. By default (empty), a guest whose write finds no space on the node is paused
	// until there is space, and any other error is reported to the guest.
	WriteError string // stop or report; empty: enospc
	ReadError  string // stop; empty: report
	// QuotaBytes is how much space of the node's file system the guest's writes may use; 0:
	// no limit.
	QuotaBytes uint64
}

// NIC is one network card of a guest.
type NIC struct {
	Name    string
	Network string
	MAC     string // lower-case, colons

	Aliases string     // further DNS names on the network, separated by spaces
	Address netip.Addr // invalid: the gateway chooses it
}

// GuestSpecs returns the cluster's guests in the form that is sent to nodes.
func (s *Spec) GuestSpecs() []*api.GuestSpec {
	specs := make([]*api.GuestSpec, 0, len(s.Guests))
	for i := range s.Guests {
		g := &s.Guests[i]
		a := &api.GuestSpec{Name: g.Name, Adopt: g.Adopt}
		for _, k := range guestTable {
			if k.send != nil {
				k.send(s, g, a)
			}
		}
		specs = append(specs, a)
	}
	return specs
}

func sendRanges(_ *Spec, g *Guest, a *api.GuestSpec) {
	for _, r := range g.ExcludedMemory {
		a.ExcludedMemory = append(a.ExcludedMemory, &api.MemoryRange{Start: uint64(r.Off), Bytes: uint64(r.Len)})
	}
}

func sendDisks(_ *Spec, g *Guest, a *api.GuestSpec) {
	for _, d := range g.Disks {
		a.Disks = append(a.Disks, &api.DiskSpec{
			Name: d.Name, Image: d.Image, Path: d.Path, Format: d.Format, SizeBytes: d.SizeBytes,
			Bus: d.Bus, Cdrom: d.CDROM, ReadOnly: d.ReadOnly, NoFlush: d.NoFlush,
			Werror: d.WriteError, Rerror: d.ReadError, QuotaBytes: d.QuotaBytes,
		})
	}
}

func sendNICs(s *Spec, g *Guest, a *api.GuestSpec) {
	for _, n := range g.NICs {
		network := s.network(n.Network)
		card := &api.NICSpec{Name: n.Name, Network: n.Network, Mac: n.MAC, Mtu: s.mtu(n.Network), Bridge: network.Bridge}
		if network.Transport == TransportKernel {
			card.Kernel, card.Queues = true, network.Queues
		}
		a.Nics = append(a.Nics, card)
	}
}

// network returns the network with this name, which Decode has checked.
func (s *Spec) network(name string) Network {
	for _, n := range s.Networks {
		if n.Name == name {
			return n
		}
	}
	return Network{}
}

// Uplinks returns the uplinks of the networks in the form that is sent to nodes.
func (s *Spec) Uplinks() []*api.Uplink {
	var all []*api.Uplink
	for _, n := range s.Networks {
		if n.Uplink != "" {
			all = append(all, &api.Uplink{Network: n.Name, Bridge: n.Uplink, Outside: api.OutsideOf(n.Outside), Mtu: s.mtu(n.Name)})
		}
	}
	return all
}

// mtu returns the MTU that a network's cards announce to their guests, or 0 for the
// default, which guests assume anyway.
func (s *Spec) mtu(network string) uint32 {
	if mtu := s.network(network).MTU; mtu != defaultMTU {
		return mtu
	}
	return 0
}

// ResolvePaths makes every relative path relative to dir. The command line calls it with
// the directory of the file before it sends the specification, because the coordinator and
// the agents have their own working directories. On all nodes the same path must name the
// same file, as it does on a parallel file system.
func (s *Spec) ResolvePaths(dir string) {
	for p := range s.paths() {
		if *p.path != "" && !filepath.IsAbs(*p.path) {
			*p.path = typed.Join(dir, *p.path)
		}
	}
}

// RequireAbsolutePaths returns an error for the first relative path.
func (s *Spec) RequireAbsolutePaths() error {
	for p := range s.paths() {
		if *p.path != "" && !filepath.IsAbs(*p.path) {
			return fmt.Errorf("cluster %s: %s of guest %s: %q is not an absolute path", s.Name, p.what, p.guest, *p.path)
		}
	}
	return nil
}

// pathOf points to one path in a specification.
type pathOf struct {
	guest, what string
	path        *string
}

func (s *Spec) paths() func(yield func(pathOf) bool) {
	return func(yield func(pathOf) bool) {
		for i := range s.Guests {
			g := &s.Guests[i]
			if !yield(pathOf{g.Name, "kernel", &g.Kernel}) || !yield(pathOf{g.Name, "initrd", &g.Initrd}) || !yield(pathOf{g.Name, "adopt", &g.Adopt}) {
				return
			}
			for j := range g.Disks {
				if !yield(pathOf{g.Name, "disk " + g.Disks[j].Name, &g.Disks[j].Path}) {
					return
				}
			}
		}
	}
}
