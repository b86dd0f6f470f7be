// Package qemu runs guests as QEMU processes.
//
// Launch starts a guest. Attach finds it again after the agent has restarted. Adopt takes over
// a guest that somebody else started. Config specifies a machine that Fermata launches, and
// Fingerprint lists the properties that must be the same when a checkpoint is restored.
//
// The package owns the command line, the process and the files of each machine. It works with
// an unmodified QEMU and no helper process: guest RAM is a shared file that the caller can map,
// and network cards are sockets that the caller supplies. Subpackages talk to a running QEMU:
//
//	monitor    the monitor connection, the run state, and the reason why QEMU has ended
//	devstate   saving and loading device state
//	ramblock   the location of guest memory
//	disk       whether disks still answer; their snapshots and faults
//	writelog   what a disk holds after a power cut
//	served     image files that QEMU reaches through a server at first
//	firmware   which firmware a disk needs, and where the host keeps it
//	hardware   the devices of a machine, and those that prevent a checkpoint
//	probe      the features of a QEMU binary
//
// The QEMU process runs in its own session and outlives the caller. A service
// manager that kills the caller's whole control group kills QEMU as well
// (systemd: set KillMode=process). The RAM file is sparse. If its tmpfs fills
// up, the guest dies of SIGBUS.
package qemu

import (
	"os"
	"path/filepath"

	"fermata/vmm/qcow2"
	"fermata/vmm/qemu/cpuid"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/qemu/firmware"
	"fermata/vmm/qemu/probe"
)

// Accel is the accelerator that runs the vCPUs.
type Accel string

const (
	KVM  Accel = "kvm"
	TCG  Accel = "tcg"
	Auto Accel = "auto" // resolved by ProbeAccel when a machine is launched
)

// DiskFormat is the format of a disk's file.
type DiskFormat string

const (
	Raw   DiskFormat = "raw"
	QCOW2 DiskFormat = "qcow2"
)

// SaveMethod selects the QEMU command by which SaveDevices obtains the device
// state. LoadDevices accepts the states of all methods.
type SaveMethod string

const (
	// SaveAuto uses SaveXen if QEMU supports it and may be traced, and otherwise SaveMigrate.
	SaveAuto SaveMethod = ""
	// SaveXen uses the command xen-save-devices-state. It takes about 2 ms and
	// leaves block devices active. It does not need Xen.
	SaveXen SaveMethod = "xen"
	// SaveMigrate migrates the machine without its RAM (x-ignore-shared). It is
	// slower, and the guest's block devices are inactive until Continue.
	SaveMigrate SaveMethod = "migrate"
)

// Config specifies a guest's virtual machine and its files on this host. See
// Fingerprint for the properties that a restored machine must share.
type Config struct {
	Binary  string `json:"binary,omitempty"` // default: see probe.Binary
	Name    string `json:"name"`             // name of the guest: letters, digits, dot, dash, underscore
	Accel   Accel  `json:"accel"`            // default auto
	Machine string `json:"machine"`          // versioned machine type, e.g. pc-q35-7.2
	CPU     string `json:"cpu"`              // CPU model, optionally followed by ,feature=on|off ...

	// AllowUnportableCPU permits the models host and max. They differ from host
	// to host, so a checkpoint may not be restorable elsewhere.
	AllowUnportableCPU bool `json:"allow_unportable_cpu,omitempty"`

	// SavedGap holds the features of the CPU model that a restored guest lacked when it was
	// saved; see Like. Launch sets Hidden to those of them that this host would provide.
	SavedGap cpuid.Gap `json:"saved_gap,omitzero"`
	Hidden   []string  `json:"hidden,omitempty"`

	digests *bootDigests // see WithFilesOf; nil: Fingerprint reads the files

	MemoryBytes uint64 `json:"memory_bytes"` // a multiple of 1 MiB, at least minMemory
	VCPUs       int    `json:"vcpus"`

	Topology Topology `json:"topology,omitzero"`
	Pinning  Pinning  `json:"pinning,omitzero"`

	Kernel  string `json:"kernel,omitempty"` // empty: the guest boots from its disks
	Initrd  string `json:"initrd,omitempty"`
	Cmdline string `json:"cmdline,omitempty"`

	Disks []Disk `json:"disks,omitempty"`
	NICs  []NIC  `json:"nics,omitempty"`

	// GuestAgent adds a port through which the host talks to the QEMU guest agent.
	GuestAgent bool `json:"guest_agent,omitempty"`
	// ToolPort is the name under which the guest sees the port of vmm.ToolHolder; empty
	// means no such port.
	ToolPort string `json:"tool_port,omitempty"`

	// PanicDevice adds a device through which the guest's kernel reports a panic. QEMU then
	// exits, and Machine.ExitReason gives the reason. A restored machine needs the device if
	// the saved one had it: see Fingerprint.HasPanicDevice.
	PanicDevice bool `json:"panic_device,omitempty"`
	// WatchdogDevice adds a timer (Intel 6300ESB) that the guest can start. Unless the guest then resets it
	// in time, QEMU exits. The timer stands still while the guest is paused.
	WatchdogDevice bool `json:"watchdog_device,omitempty"`

	// UEFI is the firmware; the zero value is the BIOS of QEMU.
	UEFI firmware.UEFI `json:"uefi,omitzero"`
	// Display adds a VGA card, and RNG a source of random numbers.
	Display bool `json:"display,omitempty"`
	RNG     bool `json:"rng,omitempty"`
	// GenerationID, a UUID, adds a device from which the guest reads it. See NewGeneration.
	GenerationID string `json:"generation_id,omitempty"`

	// Dir holds the sockets, logs and temporary files of this machine. Launch creates it if
	// it does not exist, but not its parent. Do not put it on a file system that can hang:
	// device state may pass through it while the guest is paused.
	Dir string `json:"dir"`
	// MemoryDir is the directory of the RAM file, on tmpfs or hugetlbfs.
	MemoryDir string `json:"memory_dir"`
	// AnonymousRAM gives the guest private memory of the QEMU process, which more kernels can write-protect. The
	// RAM file stays empty, and only marks the process for EndStrays. It does not work with SaveMigrate.
	AnonymousRAM bool `json:"anonymous_ram,omitempty"`

	// Confine restricts what QEMU may do on the host.
	Confine Confinement `json:"confine,omitzero"`

	Incoming bool       `json:"incoming,omitempty"` // wait for LoadDevices
	Save     SaveMethod `json:"save,omitempty"`

	// MarksOutages is that of probe.Info. Launch sets it.
	MarksOutages bool `json:"marks_outages,omitempty"`

	// Info is an earlier result of probe.Binary. It saves Launch from starting a second
	// QEMU process to probe the binary. It is ignored if the binary has changed since.
	// Optional.
	Info *probe.Info `json:"-"`
}

// Disk is a disk or a CD-ROM. Its index in Config.Disks determines its slot on the bus.
type Disk struct {
	Name     string     `json:"name"`
	Path     string     `json:"path"`
	Format   DiskFormat `json:"format"`
	ReadOnly bool       `json:"read_only,omitempty"`
	Drive    disk.Drive `json:"drive,omitempty"`
	NoFlush  bool       `json:"no_flush,omitempty"` // flushes end in the host's page cache
	Device   bool       `json:"device,omitempty"`   // Path is a block device

	// Backing is the backing image of Path. QEMU uses it instead of the file that the
	// header of Path names. If it is nil, that header must not name one.
	Backing *Image `json:"backing,omitempty"`

	// Server, unless empty, is a directory with the socket of an NBD server that exports Path (package
	// served). QEMU uses it until Machine.LeaveServer, and waits whenever it does not answer.
	Server string `json:"server,omitempty"`

	// Shared, unless nil, says that the file of a read-only disk is on storage that may fail for a while. A read error
	// then stops the guest; see Machine.ReplaceImages. QEMU does not lock such a file, because its file system may have
	// no locks. The caller locks File instead.
	Shared *Stamp `json:"shared,omitempty"`

	// QuotaBytes is the maximum size of the file at Path. The file already has that size,
	// with holes, and QEMU cannot write beyond it. A multiple of 512; 0 means no limit.
	QuotaBytes uint64 `json:"quota_bytes,omitempty"`

	WriteError OnError `json:"write_error,omitempty"`
	ReadError  OnError `json:"read_error,omitempty"`

	// File is Path, already opened by the caller: for reading if ReadOnly, otherwise for
	// reading and writing. The caller keeps it. Optional: if it is nil, Launch opens Path.
	File *os.File `json:"-"`
	// Header is the header of File if the caller has read it. Launch then does not read File,
	// whose file system may hang. Optional.
	Header *qcow2.Header `json:"-"`
}

// Image is a read-only backing image of a disk or of another image.
type Image struct {
	Path    string     `json:"path"`
	Format  DiskFormat `json:"format"`
	Backing *Image     `json:"backing,omitempty"`
	Device  bool       `json:"device,omitempty"` // like Disk.Device
	Server  string     `json:"server,omitempty"` // like Disk.Server
	Shared  *Stamp     `json:"shared,omitempty"` // like Disk.Shared

	File   *os.File      `json:"-"` // like Disk.File, open for reading
	Header *qcow2.Header `json:"-"` // like Disk.Header
}

// NIC is a virtio-net card. Its index in Config.NICs determines its slot on the bus.
//
// File and Keep are the two ends of one unix datagram socket pair. QEMU sends
// and receives Ethernet frames on File, one in each datagram. It also inherits
// Keep without using it, so that the pair and the frames in it outlive the
// caller (see Machine.NICFiles). The caller keeps both files, and should close
// File after Launch.
//
// A stopped QEMU still reads one frame from the socket and delivers it after
// Continue. That frame is not in the saved device state, and cannot be read back.
// A caller that wants to save the guest must therefore stop sending, wait until
// the socket is empty (SIOCOUTQ), call Stop, and not send again until Continue.
//
// For a card on a TAP device, File is the TAP device (see Config.Offloads). The host
// handles its frames. Keep is nil, and Launch then looks for vhost-net, or it is /dev/vhost-net.
type NIC struct {
	Name string   `json:"name"`
	MAC  string   `json:"mac"`
	MTU  int      `json:"mtu,omitempty"` // MTU offered to the guest, bytes; 0: none, and the guest uses 1500
	TAP  bool     `json:"tap,omitempty"`
	File *os.File `json:"-"`
	Keep *os.File `json:"-"`

	// Queues is at least 1 for a card on a TAP device whose frames the caller records. Such a card always has the offloads
	// for TCP and no others, so its device needs IFF_VNET_HDR. File is its first queue, and Further has the rest.
	Queues  int            `json:"queues,omitempty"`
	Further *FurtherQueues `json:"-"`
}

// firstNICFile is the descriptor number of the first card's File in QEMU. 0 to 2
// are stdio, and 3 and 4 are the listeners of the two monitors. Agents of other
// versions rely on these numbers when they attach to a State.
const firstNICFile = 5

// guestFD and keepFD return the descriptor numbers of the two ends of card i in QEMU.
func guestFD(i int) int { return firstNICFile + 2*i }
func keepFD(i int) int  { return firstNICFile + 2*i + 1 }

// withDefaults returns c with all defaults filled in, except those that depend
// on the host.
func (c Config) withDefaults() Config {
	if c.Accel == "" {
		c.Accel = Auto
	}
	return c
}

func (c Config) memoryPath() string   { return filepath.Join(c.MemoryDir, c.Name+".ram") }
func (c Config) qmpPath() string      { return filepath.Join(c.Dir, "qmp.sock") }
func (c Config) watchdogPath() string { return filepath.Join(c.Dir, "guard.sock") } // older agents know this name
func (c Config) consolePath() string  { return filepath.Join(c.Dir, "console.log") }
func (c Config) agentPath() string    { return filepath.Join(c.Dir, "agent.sock") }
func (c Config) toolPath() string     { return filepath.Join(c.Dir, "tool.sock") }
func (c Config) disksPath() string    { return filepath.Join(c.Dir, "disks.sock") }
func (c Config) logPath() string      { return filepath.Join(c.Dir, "qemu.log") }

// OutputPaths returns the files to which a guest with the runtime directory dir and its
// QEMU write without limit.
func OutputPaths(dir string) []string {
	c := Config{Dir: dir}
	return []string{c.consolePath(), c.logPath()}
}

// migratedPath is the file that keeps the device state of a guest saved by migration:
// QEMU cannot migrate the guest again before it has run.
func (c Config) migratedPath() string { return filepath.Join(c.Dir, "devices.migrated") }

func (c Config) statePath() string { return filepath.Join(c.Dir, "state.json") }
