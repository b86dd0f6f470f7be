package qemu

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"fermata/vmm/qemu/internal/resets"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// Descriptor numbers of the monitors' listeners in QEMU; see firstNICFile.
const (
	qmpFD      = 3
	watchdogFD = 4
)

// arguments returns the arguments of a version of QEMU for c. c.Accel must not be Auto.
//
//   - -S: no guest runs before Continue, not even a new one, so that all guests
//     of a cluster start together.
//   - rtc clock=vm: the real-time clock stops with the guest, and continues from
//     the same second after a restart. By default it would follow the host, and the
//     guest's clock would jump at each pause.
//   - no S3 and S4: a suspended guest has no running vCPU to stop, but its timers run.
//   - the monitors and the guest's ports listen on sockets that we have bound before:
//     clients can connect at once, and the paths may be longer than a socket address.
func (c Config) arguments(version qmp.Version) []string {
	args := []string{
		"-name", c.Name,
		"-no-user-config", "-nodefaults", "-display", "none", "-vga", "none",
		"-msg", "timestamp=on", "-trace", "enable=" + monitor.ShutdownTrace, "-trace", "enable=" + resets.Trace,
		"-S",
		"-accel", c.accelArgument(version),
		"-machine", c.Machine + c.machineMemory() + ",vmport=off,dump-guest-core=off",
		"-cpu", c.cpuArgument(),
		"-smp", c.smpArgument(),
		"-m", fmt.Sprintf("size=%dM", c.MemoryBytes/mib),
		"-rtc", "base=utc,clock=vm",
		"-chardev", fmt.Sprintf("socket,id=qmp,fd=%d,server=on,wait=off", qmpFD),
		"-qmp", "chardev:qmp",
		"-chardev", fmt.Sprintf("socket,id=watchdog,fd=%d,server=on,wait=off", watchdogFD),
		"-qmp", "chardev:watchdog",
		"-add-fd", fmt.Sprintf("fd=%d,set=%[1]d", c.inheritedFD(inheritedConsole)),
		"-chardev", c.consoleArgument(),
	}
	args = append(args, c.memoryArguments()...)
	if c.Confine.Sandbox {
		args = append(args, "-sandbox", sandbox)
	}
	for _, g := range c.sleepGlobals() {
		args = append(args, "-global", g)
	}
	if c.Kernel != "" {
		args = append(args, "-kernel", c.inheritedPath(inheritedKernel))
		if c.Initrd != "" {
			args = append(args, "-initrd", c.inheritedPath(inheritedInitrd))
		}
		if c.Cmdline != "" {
			args = append(args, "-append", c.Cmdline)
		}
	}
	args = slices.Concat(args, c.flashArguments(), c.cueArguments(), c.standardArguments(), c.diskArguments())
	for i := range c.NICs {
		args = append(args, "-netdev", c.netdevArgument(i))
	}
	for i, port := range c.ports() {
		args = append(args, "-chardev", fmt.Sprintf("socket,id=%s,fd=%d,server=on,wait=off", port.id, c.portFD(i)))
	}
	for _, d := range c.waiting().devices() {
		args = append(args, "-device", d)
	}
	if c.WatchdogDevice {
		args = append(args, "-action", "watchdog=poweroff")
	}
	if c.Incoming {
		args = append(args, "-incoming", "defer")
	}
	return args
}

// devices returns the device arguments in order. They contain no path and no
// descriptor, so machines with equal lists have compatible device state on any host.
func (c Config) devices() []string {
	bus := "pcie.0"
	if !c.isQ35() {
		bus = "pci.0"
	}
	out := []string{"isa-serial,id=serial0,chardev=console"}
	for i, d := range c.Disks {
		slot := fmt.Sprintf("bus=%s,addr=0x%x", bus, firstDiskSlot+i)
		out = append(out, d.Drive.Devices(d.Name, blockNode(i), slot, fmt.Sprintf("bootindex=%d%s", i+1, d.errorPolicy()))...)
	}
	for i, n := range c.NICs {
		// The empty romfile keeps QEMU from loading a network boot program into the card.
		card := fmt.Sprintf("virtio-net-pci,id=nic-%s,netdev=%s,mac=%s,bus=%s,addr=0x%x,romfile=",
			n.Name, netdevID(n.Name), strings.ToLower(n.MAC), bus, firstNICSlot+i)
		if n.MTU != 0 {
			card += fmt.Sprintf(",host_mtu=%d", n.MTU)
		}
		if n.TAP {
			card += c.tapProperties(n)
		}
		out = append(out, card)
	}
	ports := 2 // port 0 is reserved for a console
	if c.ToolPort != "" {
		ports = 3
	}
	if c.GuestAgent || c.ToolPort != "" {
		out = append(out, fmt.Sprintf("virtio-serial-pci,id=agent-bus,bus=%s,addr=0x%x,max_ports=%d", bus, agentSlot, ports))
	}
	if c.GuestAgent {
		out = append(out, "virtserialport,bus=agent-bus.0,nr=1,chardev=agent,name=org.qemu.guest_agent.0")
	}
	if c.ToolPort != "" {
		out = append(out, "virtserialport,bus=agent-bus.0,nr=2,chardev=tool,name="+c.ToolPort)
	}
	if c.WatchdogDevice {
		out = append(out, fmt.Sprintf("i6300esb,id=watchdog0,bus=%s,addr=0x%x", bus, watchdogSlot))
	}
	if c.PanicDevice {
		out = append(out, panicDevice)
	}
	return append(out, c.standardDevices(bus)...)
}

// panicDevice is on the ISA bus, which both machine families have. Unlike pvpanic-pci, it takes
// no slot. Linux has a driver for it since 3.10, and so has Windows.
const panicDevice = "pvpanic,id=panic0"

func (c Config) isQ35() bool { return strings.HasPrefix(c.Machine, "pc-q35-") }

func (c Config) accelArgument(version qmp.Version) string {
	switch {
	case c.Accel != TCG:
		return string(c.Accel)
	case !c.Confine.Steadfast:
		return "tcg,thread=multi"
	}
	// A batch job leaves 256 MiB to QEMU, whose translations would otherwise grow to 1 GiB.
	const cache = ",tb-size=160"
	// Before 8.1, a thread can keep its translation of code that another is changing. Linux patches itself while it
	// boots, and then now and again spins in its breakpoint handler. Nobody is there to notice that in a job.
	if c.VCPUs > 1 && version.Less(qmp.Version{Major: 8, Minor: 1}) {
		return "tcg,thread=single" + cache
	}
	return "tcg,thread=multi" + cache
}

func (c Config) sleepGlobals() []string {
	device := "PIIX4_PM"
	if c.isQ35() {
		device = "ICH9-LPC"
	}
	return []string{device + ".disable_s3=1", device + ".disable_s4=1"}
}

// blockNode returns the name of disk i's block node. It uses the number, because
// QEMU limits such names to 31 characters.
func blockNode(i int) string { return "disk" + strconv.Itoa(i) }

func netdevID(nic string) string { return "net-" + nic }

// jsonArgument renders maps of strings, numbers, lists and booleans, which always
// marshal.
func jsonArgument(v map[string]any) string {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return string(b)
}

// smpArgument returns the value of -smp. It allows a guest with one vCPU to have a
// second one. If a machine can never have two, TCG omits the guest's memory barriers
// and atomics, although device models run on another thread. The guest's kick of a
// virtio queue can then be lost (fixed in QEMU 8.1, commit c914d46d0a). The value does
// not depend on the accelerator, so that the machine is the same under all of them.
func (c Config) smpArgument() string {
	if t := c.Topology; t != (Topology{}) && c.VCPUs > 1 {
		return fmt.Sprintf("%d,sockets=%d,cores=%d,threads=%d", c.VCPUs, t.Sockets, t.Cores, t.Threads)
	}
	if c.VCPUs == 1 {
		return "1,maxcpus=2,sockets=2,cores=1,threads=1"
	}
	return fmt.Sprintf("%d,sockets=1,cores=%d,threads=1", c.VCPUs, c.VCPUs)
}
