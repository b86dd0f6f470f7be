package kernelnet

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// DefaultPort is that of VXLAN (RFC 7348).
const DefaultPort = 4789

const (
	ethernetHeader = 14
	ipv6Header     = 40
	// overhead is what IPv4, UDP, VXLAN and the guest's Ethernet header add to a guest's packet.
	overhead = 20 + 8 + 8 + ethernetHeader
	// Nodes send from the ports between these two. The receiver's card spreads flows over its queues by them.
	firstSourcePort, firstUserPort = 512, 1024
)

// Underlay is the interface on which a node exchanges frames with its peers.
type Underlay struct {
	Interface string
	Address   netip.Addr
	Port      uint16
	MTU       int // the largest for guests
}

// Find describes an interface of the caller's namespace, or says why it will not do. Port 0 is DefaultPort.
func Find(name string, port uint16) (Underlay, error) {
	device, err := netlink.LinkByName(name)
	if err != nil {
		return Underlay{}, fmt.Errorf("interface %s: %w; `ip -brief address` lists the names", name, err)
	}
	if device.Attrs().Flags&net.FlagLoopback != 0 {
		return Underlay{}, fmt.Errorf("interface %s does not lead to other nodes", name)
	}
	addresses, err := netlink.AddrList(device, netlink.FAMILY_V4)
	if err != nil {
		return Underlay{}, fmt.Errorf("addresses of interface %s: %w", name, err)
	}
	if len(addresses) == 0 {
		return Underlay{}, fmt.Errorf("interface %s has no IPv4 address", name)
	}
	address, _ := netip.AddrFromSlice(addresses[0].IP.To4())
	return Underlay{
		Interface: name, Address: address, Port: cmp.Or(port, DefaultPort), MTU: device.Attrs().MTU - overhead,
	}, checkPrivilegedPorts()
}

func checkPrivilegedPorts() error {
	text, err := os.ReadFile("/proc/sys/net/ipv4/ip_unprivileged_port_start")
	if err != nil {
		return err
	}
	if first, _ := strconv.Atoi(strings.TrimSpace(string(text))); first < firstUserPort {
		return fmt.Errorf("net.ipv4.ip_unprivileged_port_start is %d, so any user could send frames to guests: set it to %d",
			first, firstUserPort)
	}
	return nil
}

// Guard puts the guard at the interface, unless it is there. It drops nothing, and stays when the process ends.
func (u Underlay) Guard() error {
	device, err := netlink.LinkByName(u.Interface)
	if err != nil {
		return fmt.Errorf("interface %s: %w", u.Interface, err)
	}
	filters, _ := netlink.FilterList(device, netlink.HANDLE_MIN_INGRESS) // a second guard would only replace the first
	for _, f := range filters {
		if f.Attrs().Priority == filterPriority && f.Attrs().Handle == uint32(u.Port) {
			return nil
		}
	}
	return guardProgram(u.Port).attach(new(netlink.Handle), device, netlink.HANDLE_MIN_INGRESS, uint32(u.Port))
}

// guardProgram stamps a packet by its priority. Unlike its mark, that survives the way into the cluster's namespace
// (skb_scrub_packet in net/core/skbuff.c), and only root can set one above 6 (socket(7)).
func guardProgram(port uint16) *program {
	p := newProgram()
	copyHeaders := func() { // of IPv4, and the ports; the interface need not be Ethernet
		p.point(asm.R3, stackHeaders)
		p.do(asm.Mov.Reg(asm.R1, packet), asm.Mov.Imm(asm.R2, 0), asm.Mov.Imm(asm.R4, 24),
			asm.Mov.Imm(asm.R5, unix.BPF_HDR_START_NET), asm.FnSkbLoadBytesRelative.Call())
	}
	p.do(asm.LoadMem(asm.R0, packet, skbProtocol, asm.Word), asm.HostTo(asm.BE, asm.R0, asm.Half),
		asm.JNE.Imm(asm.R0, unix.ETH_P_IP, "next"),
		asm.LoadMem(asm.R0, packet, skbTagged, asm.Word), asm.JNE.Imm(asm.R0, 0, "next")) // for another interface
	copyHeaders()
	p.do(asm.JEq.Imm(asm.R0, 0, "check"), // or else the driver has left them in a page
		asm.Mov.Reg(asm.R1, packet), asm.Mov.Imm(asm.R2, overhead), asm.FnSkbPullData.Call())
	copyHeaders()
	p.do(asm.JNE.Imm(asm.R0, 0, "next"))

	p.at("check").number(stackHeaders, asm.Byte)
	p.do(asm.JNE.Imm(asm.R0, 0x45, "next"))
	p.number(stackHeaders+6, asm.Half)
	p.do(asm.JSet.Imm(asm.R0, 0x1fff, "next")) // a packet gets the priority of its first fragment
	p.number(stackHeaders+9, asm.Byte)
	p.do(asm.JNE.Imm(asm.R0, unix.IPPROTO_UDP, "next"))
	p.number(stackHeaders+20, asm.Half)
	p.do(asm.JGE.Imm(asm.R0, firstUserPort, "next"))
	p.number(stackHeaders+22, asm.Half)
	p.do(asm.JNE.Imm(asm.R0, int32(port), "next"),
		asm.LoadMem(asm.R0, asm.RFP, stackHeaders+12, asm.Word), asm.StoreMem(packet, skbPriority, asm.R0, asm.Word))
	p.at("next").end(verdictNext)
	return p
}
