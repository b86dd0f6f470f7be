package spec

import (
	"cmp"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/api"
)

// key is one key of a guest. Everything that depends on the set of keys follows from guestTable: which keys are
// known, decoding, the canonical form, what nodes get, what a restart compares, and which agents are too old.
type key struct {
	name string
	// read stores the value of an entry that has the key.
	read func(*template, place)
	// write returns the value in the canonical form, or nil if that omits the key.
	write func(*Guest) (*yaml.Node, error)
	// send gives the value to a node.
	send func(*Spec, *Guest, *api.GuestSpec)

	// machine is set if the key defines the machine. It says how a guest differs from the one in a checkpoint, or
	// returns "".
	machine func(is, held *Guest) string
	// feature is what an agent must report to run a guest that has the key; empty: all agents know it.
	feature string
	// unused, if set, reports whether the guest has a value of the key that needs no feature.
	unused  func(*Guest) bool
	adopted bool // an adopted guest may have it
}

// guestTable has the keys of defaults and of guests, in the order of the canonical form.
var guestTable = []key{
	{
		name:    "memory",
		read:    func(t *template, p place) { t.guestBase.MemoryBytes, t.hasMemory = p.memory(), true },
		write:   written(func(g *Guest) string { return unless(g.Adopt != "", formatSize(g.MemoryBytes)) }),
		send:    func(_ *Spec, g *Guest, a *api.GuestSpec) { a.MemoryBytes = g.MemoryBytes },
		machine: compared("memory", func(g *Guest) uint64 { return g.MemoryBytes }),
	},
	{
		name:    "vcpus",
		read:    func(t *template, p place) { t.guestBase.VCPUs, t.hasVCPUs = p.number(1, maxVCPUs), true },
		write:   written(func(g *Guest) uint32 { return g.VCPUs }),
		send:    func(_ *Spec, g *Guest, a *api.GuestSpec) { a.Vcpus = g.VCPUs },
		machine: compared("vcpus", func(g *Guest) uint32 { return g.VCPUs }),
	},
	plain("accel", func(p place) string { return p.oneOf("kvm", "tcg", "auto") },
		func(g *Guest) *string { return &g.Accel }, func(a *api.GuestSpec) *string { return &a.Accel }),
	{
		name:  "machine",
		read:  func(t *template, p place) { t.guestBase.Machine, t.guestBase.OpenMachine = p.machine(), false },
		write: written(func(g *Guest) string { return unless(g.OpenMachine, g.Machine) }),
		send:  func(_ *Spec, g *Guest, a *api.GuestSpec) { a.Machine = g.Machine },
		machine: func(is, held *Guest) string {
			return unless(is.takesMachine(*held), difference("machine", is.Machine, held.Machine))
		},
	},
	{
		name:    "cpu",
		read:    func(t *template, p place) { t.guestBase.CPU, t.guestBase.OpenCPU = p.cpu(), false },
		write:   written(func(g *Guest) string { return unless(g.OpenCPU, g.CPU) }),
		send:    func(_ *Spec, g *Guest, a *api.GuestSpec) { a.Cpu = g.CPU },
		machine: func(is, held *Guest) string { return unless(is.takesCPU(*held), difference("cpu", is.CPU, held.CPU)) },
	},
	plain("cpu_requested", place.cpu, func(g *Guest) *string { return &g.RequestedCPU }, nil),
	{
		name:  "container",
		read:  func(t *template, p place) { t.guestBase.Container = decodeContainer(p) },
		write: written(func(g *Guest) *fileContainer { return g.Container.file() }),
	},
	{
		name:  "kernel",
		read:  func(t *template, p place) { t.kernel = pathAt(p) },
		write: written(func(g *Guest) string { return escape(g.Kernel) }),
		send:  func(_ *Spec, g *Guest, a *api.GuestSpec) { a.Kernel = g.Kernel },
	},
	{
		name:  "initrd",
		read:  func(t *template, p place) { t.initrd = pathAt(p) },
		write: written(func(g *Guest) string { return escape(g.Initrd) }),
		send:  func(_ *Spec, g *Guest, a *api.GuestSpec) { a.Initrd = g.Initrd },
	},
	{
		name:  "cmdline",
		read:  func(t *template, p place) { t.cmdline = patternAt(p) },
		write: written(func(g *Guest) string { return escape(g.Cmdline) }),
		send:  func(_ *Spec, g *Guest, a *api.GuestSpec) { a.Cmdline = g.Cmdline },
	},
	{
		name: "disks", read: (*template).decodeDisks, write: listed(fileDisks), send: sendDisks,
		machine: compared("disks", func(g *Guest) int { return len(g.Disks) }),
	},
	{
		name: "nics", read: (*template).decodeNICs, write: listed(fileNICs), send: sendNICs,
		machine: compared("nics", func(g *Guest) int { return len(g.NICs) }),
	},
	{
		name: "node", adopted: true,
		read:  func(t *template, p place) { t.nodes = p.nodeNames() },
		write: written(func(g *Guest) string { return g.Node }),
	},
	{
		name:    "sockets", // stands for the whole topology, which has all of its keys or none
		feature: api.FeatureTopology,
		read:    func(t *template, p place) { t.guestBase.Topology.Sockets = p.number(1, maxVCPUs) },
		write:   written(func(g *Guest) uint32 { return g.Topology.Sockets }),
		send:    func(_ *Spec, g *Guest, a *api.GuestSpec) { a.Topology = g.Topology.api() },
		machine: compared("topology", func(g *Guest) Topology { return g.Topology }),
	},
	plain("cores", upTo(maxVCPUs), func(g *Guest) *uint32 { return &g.Topology.Cores }, nil),
	plain("threads", upTo(maxVCPUs), func(g *Guest) *uint32 { return &g.Topology.Threads }, nil),
	plain("numa_nodes", upTo(maxNUMANodes), func(g *Guest) *uint32 { return &g.Topology.NUMANodes }, nil),
	plain("pin", place.boolean, func(g *Guest) *bool { return &g.Pin },
		func(a *api.GuestSpec) *bool { return &a.Pin }).needs(api.FeatureTopology),
	plain("huge_pages", place.boolean, func(g *Guest) *bool { return &g.HugePages },
		func(a *api.GuestSpec) *bool { return &a.HugePages }).needs(api.FeatureTopology),
	device("guest_agent", "guest agent", func(g *Guest) *bool { return &g.GuestAgent },
		func(a *api.GuestSpec) *bool { return &a.GuestAgent }),
	device("guest_tool", "guest tool", func(g *Guest) *bool { return &g.GuestTool },
		func(a *api.GuestSpec) *bool { return &a.GuestTool }),
	device("watchdog_device", "watchdog device", func(g *Guest) *bool { return &g.WatchdogDevice },
		func(a *api.GuestSpec) *bool { return &a.WatchdogDevice }).needs(api.FeatureWatchdogDevice),
	plain("firmware", place.firmware, func(g *Guest) *string { return &g.Firmware },
		func(a *api.GuestSpec) *string { return &a.Firmware }).needs(api.FeatureBoot),
	standard("display", func(g *Guest) *Choice { return &g.Display }, func(a *api.GuestSpec) *bool { return &a.Display }),
	standard("rng", func(g *Guest) *Choice { return &g.RNG }, func(a *api.GuestSpec) *bool { return &a.Rng }),
	standard("vmgenid", func(g *Guest) *Choice { return &g.VMGenID }, func(a *api.GuestSpec) *bool { return &a.Vmgenid }),
	{
		name: "cloud_init", feature: api.FeatureBoot, send: sendCloudInit,
		read:  func(t *template, p place) { t.guestBase.CloudInit = decodeCloudInit(p) },
		write: written(func(g *Guest) *CloudInit { return g.CloudInit }),
	},
	{
		name: "hooks", feature: api.FeatureHooks,
		read:  func(t *template, p place) { t.guestBase.Hooks = decodeHooks(p) },
		write: written(func(g *Guest) *Hooks { return g.Hooks }),
		send:  func(_ *Spec, g *Guest, a *api.GuestSpec) { a.Hooks = g.Hooks.api() },
	},
	{
		name: "excluded_memory", adopted: true, write: listed(fileRanges), send: sendRanges,
		read: func(t *template, p place) { t.guestBase.ExcludedMemory = decodeRanges(p) },
	},
}

// plain returns a key whose value is written as it is. sent is nil if nodes do not get it.
func plain[T comparable](name string, read func(place) T, of func(*Guest) *T, sent func(*api.GuestSpec) *T) key {
	k := key{
		name:  name,
		read:  func(t *template, p place) { *of(&t.guestBase) = read(p) },
		write: written(func(g *Guest) T { return *of(g) }),
	}
	if sent != nil {
		k.send = func(_ *Spec, g *Guest, a *api.GuestSpec) { *sent(a) = *of(g) }
	}
	return k
}

// device returns a key that adds a device to the machine.
func device(name, what string, of func(*Guest) *bool, sent func(*api.GuestSpec) *bool) key {
	k := plain(name, place.boolean, of, sent)
	k.machine = compared(what, func(g *Guest) bool { return *of(g) })
	return k
}

func (k key) needs(feature string) key {
	k.feature = feature
	return k
}

func upTo(most uint32) func(place) uint32 { return func(p place) uint32 { return p.number(1, most) } }

func unless(omitted bool, text string) string {
	if omitted {
		return ""
	}
	return text
}

// written returns a key.write that omits the zero value.
func written[T comparable](of func(*Guest) T) func(*Guest) (*yaml.Node, error) {
	return func(g *Guest) (*yaml.Node, error) {
		var zero T
		if value := of(g); value != zero {
			return nodeOf(value)
		}
		return nil, nil
	}
}

// listed returns a key.write that omits an empty list.
func listed[T any](of func(*Guest) []T) func(*Guest) (*yaml.Node, error) {
	return func(g *Guest) (*yaml.Node, error) {
		if list := of(g); len(list) > 0 {
			return nodeOf(list)
		}
		return nil, nil
	}
}

func nodeOf[T any](value T) (*yaml.Node, error) {
	n := &yaml.Node{}
	return n, n.Encode(value)
}

// compared returns a key.machine for values that must be equal.
func compared[T comparable](what string, of func(*Guest) T) func(is, held *Guest) string {
	return func(is, held *Guest) string { return difference(what, of(is), of(held)) }
}

func difference[T comparable](what string, is, held T) string {
	if is == held {
		return ""
	}
	return fmt.Sprintf("%s %v, in the checkpoint %v", what, is, held)
}

// keyNames returns first, followed by the names of the keys in the table that are wanted.
func keyNames(wanted func(key) bool, first ...string) []string {
	for _, k := range guestTable {
		if wanted(k) {
			first = append(first, k.name)
		}
	}
	return first
}

func anyKey(key) bool { return true }

var (
	// templateKeys are the keys of defaults, and guestKeys those of one entry of guests.
	templateKeys = keyNames(anyKey)
	guestKeys    = keyNames(anyKey, "name", "count", "prefix", "adopt")
	// adoptedKeys are the keys of an entry for an existing QEMU.
	adoptedKeys = keyNames(func(k key) bool { return k.adopted }, "name", "adopt")
)

// Needs lists the keys of a guest that only some agents know.
type Needs []need

type need struct{ key, feature string }

// Needs returns what the guest asks of an agent.
func (g *Guest) Needs() (all Needs) {
	for _, k := range guestTable {
		if k.feature == "" || k.unused != nil && k.unused(g) {
			continue
		}
		if value, _ := k.write(g); value != nil { // Encode reports errors
			all = append(all, need{k.name, k.feature})
		}
	}
	return append(all, g.CloudInit.needs()...)
}

// UnknownTo returns the keys that an agent with these features does not know.
func (all Needs) UnknownTo(features []string) (keys []string) {
	for _, n := range all {
		if !slices.Contains(features, n.feature) {
			keys = append(keys, n.key)
		}
	}
	return keys
}

// canonical returns the guest's entry in the canonical form.
func (g *Guest) canonical() (*yaml.Node, error) {
	entry := &yaml.Node{Kind: yaml.MappingNode}
	var first error
	for _, k := range slices.Concat(identityKeys, guestTable) {
		value, err := k.write(g)
		if first = cmp.Or(first, err); value != nil {
			entry.Content = append(entry.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: k.name}, value)
		}
	}
	return entry, first
}

// identityKeys begin each entry of the canonical form.
var identityKeys = []key{
	{name: "name", write: written(func(g *Guest) string { return g.Name })},
	{name: "adopt", write: written(func(g *Guest) string { return g.Adopt })},
}
