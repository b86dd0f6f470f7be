package wire

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
)

// tapPattern is the name of TAP devices. The kernel replaces %d by the first free number.
const tapPattern = "fermata%d"

const defaultMTU = 1500

// openTAP makes a TAP device on one of the node's bridges. The kernel removes the device when its last
// descriptor is closed, so a killed process leaves none behind. If the cluster is fenced, the device
// stays down until Fence is called. With headers, each frame begins with a virtio-net header.
//
// Source: Documentation/networking/tuntap.rst of the kernel.
func (w *Wire) openTAP(rec journal.Cluster, bridge string, mtu uint32, headers bool) (_ *os.File, err error) {
	master, err := w.Bridge(bridge)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	request, err := unix.NewIfreq(tapPattern)
	if err == nil {
		flags := uint16(unix.IFF_TAP | unix.IFF_NO_PI)
		if headers {
			flags |= unix.IFF_VNET_HDR
		}
		request.SetUint16(flags)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("make TAP device: %w", err), unix.Close(fd))
	}
	// This must come after TUNSETIFF: before that, the runtime's poller would report an error on
	// the descriptor.
	f := os.NewFile(uintptr(fd), request.Name())
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("join TAP device to bridge %s: %w", master.Attrs().Name, err), f.Close())
		}
	}()
	link, err := netlink.LinkByName(request.Name())
	if err != nil {
		return nil, err
	}
	mtu = cmp.Or(mtu, defaultMTU)
	if err := errors.Join(netlink.LinkSetAlias(link, w.alias(rec)), joinBridge(link, master, int(mtu))); err != nil {
		return nil, err
	}
	if joined, err := w.Bridge(bridge); err == nil && joined.Attrs().MTU < int(mtu) { // an empty one has grown
		w.Host.Log.Warn("a network has a larger MTU than its bridge, so long frames may be lost",
			"cluster", rec.Name, "bridge", bridge, "mtu", mtu, "bridge-mtu", joined.Attrs().MTU)
	}
	if rec.Fencing == fencing.Off {
		err = netlink.LinkSetUp(link)
	}
	return f, err
}

// joinBridge must not disturb the node's own traffic. Unless they were set, a bridge takes the lowest address and the
// smallest MTU of its ports (br_stp_recalculate_bridge_id and br_mtu_auto_adjust in net/bridge of the kernel).
func joinBridge(tap, bridge netlink.Link, mtu int) error {
	high := append(net.HardwareAddr{0xfe, 0xff}, tap.Attrs().HardwareAddr[2:]...)
	mtu = max(mtu, min(bridge.Attrs().MTU, kernelnet.LargestMTU))
	if err := errors.Join(netlink.LinkSetHardwareAddr(tap, high), netlink.LinkSetMTU(tap, mtu)); err != nil {
		return err
	}
	return netlink.LinkSetMaster(tap, bridge)
}

// Bridge returns the network device of a configured bridge.
func (w *Wire) Bridge(name string) (netlink.Link, error) {
	device, offered := w.Bridges[name]
	if !offered {
		return nil, fault.New(fault.Mismatch, "node %s offers no bridge %s: add it under bridges in its agent.yaml", w.Host.Node, name)
	}
	link, err := netlink.LinkByName(device)
	if err != nil {
		return nil, fault.Wrap(fault.Mismatch, err, "bridge %s of node %s (%s)", name, w.Host.Node, device)
	}
	return link, nil
}

// TAPStatus returns the status and the counters of a card on a bridge.
func TAPStatus(g *guest.Guest, n *api.NICSpec) *api.NICStatus {
	s := &api.NICStatus{Name: n.Name, Network: n.Network, Mac: n.Mac, Bridge: n.Bridge}
	name, err := g.Machine.TAPName(n.Name)
	if err != nil {
		return s // the guest is ending
	}
	link, err := netlink.LinkByName(name)
	if err != nil || link.Attrs().Statistics == nil {
		return s
	}
	// Like a port of the fabric, the device receives the frames that the guest sends.
	st := link.Attrs().Statistics
	s.FramesReceived, s.FramesSent, s.FramesDropped = st.RxPackets, st.TxPackets, st.TxDropped+st.RxDropped
	s.Drops = map[string]uint64{"to-guest": st.TxDropped, "from-guest": st.RxDropped}
	return s
}

// DroppedOnBridges returns how many frames the guest's cards on bridges have dropped.
func DroppedOnBridges(g *guest.Guest) (n uint64) {
	for _, card := range g.Spec.Nics {
		if card.Bridge != "" {
			n += TAPStatus(g, card).FramesDropped
		}
	}
	return n
}

// OpenUplinks joins networks of a cluster to bridges of this node. It skips the uplinks that are
// already open. If one fails, it still opens the others.
func (w *Wire) OpenUplinks(rec journal.Cluster, open []fabric.UplinkStats) error {
	var errs []error
	for _, u := range rec.Uplinks {
		if slices.ContainsFunc(open, func(o fabric.UplinkStats) bool { return o.Network == u.Network }) {
			continue
		}
		errs = append(errs, w.openUplink(rec, u))
	}
	return errors.Join(errs...)
}

func (w *Wire) openUplink(rec journal.Cluster, u journal.Uplink) error {
	policy, err := u.Outside.Domain()
	if err != nil {
		return err
	}
	device, err := w.openTAP(rec, u.Bridge, u.MTU, false)
	if err != nil {
		return fmt.Errorf("uplink of network %s: %w", u.Network, err)
	}
	err = w.Plane.AttachUplink(fabric.UplinkConfig{Cluster: rec.Name, Network: u.Network, Outside: policy, Device: device})
	if errors.Is(err, fabric.ErrExists) {
		return nil
	}
	return err
}

// UplinkStatus returns the status and the counters of the cluster's uplinks on this node.
func (w *Wire) UplinkStatus(c *guest.Cluster, stats []fabric.UplinkStats) []*api.UplinkStatus {
	var all []*api.UplinkStatus
	for _, u := range c.Record().Uplinks {
		for _, s := range stats {
			if s.Network != u.Network {
				continue
			}
			all = append(all, &api.UplinkStatus{
				Cluster: c.Name, Node: w.Host.Node,
				Uplink:         &api.Uplink{Network: u.Network, Bridge: u.Bridge, Outside: u.Outside, Mtu: u.MTU},
				FramesReceived: s.Received, FramesSent: s.Sent, FramesWaiting: s.Waiting, FramesDropped: s.Dropped.Total(), FramesSpoofed: s.Spoofed,
			})
		}
	}
	return all
}
