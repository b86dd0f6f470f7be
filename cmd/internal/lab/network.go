package lab

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/lab/labnet"
	"fermata/protocol/thread"
)

// network connects the daemons of a lab. It has two kinds: namespaces and loopback.
type network interface {
	// coordinator and node make the place of a daemon, counted from 0.
	coordinator(i int) (place, error)
	node(i int) (place, error)
	Close() error
}

// place is where a daemon runs, and the addresses at which it may listen.
type place struct {
	ns                       *netns.NsHandle // nil: that of the lab
	service, fabric, metrics string
}

// namespaces is the network of a lab with privileges.
type namespaces struct {
	*underlay
	cfg *Config
}

// coordinator puts a single one in the lab's own namespace. Each of several has a namespace, so that it can be cut off.
func (n namespaces) coordinator(i int) (place, error) {
	if n.cfg.Coordinators == 1 {
		return placeAt(nil, hubAddress(), portCoordinator), nil
	}
	h, err := n.addHost(fmt.Sprint("head", i+1), headAddress(i))
	return placeAt(&h.ns, h.addr, portCoordinator), err
}

func (n namespaces) node(i int) (place, error) {
	h, err := n.addHost(fmt.Sprint("node", i+1), nodeAddress(i))
	for j := 0; err == nil && j < len(n.cfg.Bridges); j++ {
		err = addBridge(h, n.cfg.Nodes, j, n.cfg.Bridges[j])
	}
	return placeAt(&h.ns, h.addr, portAgent), err
}

func placeAt(ns *netns.NsHandle, ip net.IP, service int) place {
	return place{ns: ns, service: address(ip, service), fabric: address(ip, portFabric), metrics: address(ip, portMetrics)}
}

// underlay is the network between the lab's nodes. It consists of a bridge in the lab's
// network namespace, and a namespace for each node that a veth pair connects to the bridge.
// The namespaces have no names, so the kernel removes each with its last process.
//
// An underlay must not be used concurrently.
type underlay struct {
	bridge *netlink.Bridge
	hosts  []host
	mtu    int // of the veth pairs
}

// host is the namespace of a node or a coordinator, and its address on the underlay.
type host struct {
	ns   netns.NsHandle
	addr net.IP
}

// hubAddress returns the underlay address of the lab itself, where a single coordinator or etcd listens.
func hubAddress() net.IP { return labnet.Address(1) }

// newUnderlay creates the bridge in the current namespace, which must be the lab's own.
func newUnderlay(jumbo bool) (*underlay, error) {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return nil, fmt.Errorf("find loopback: %w", err)
	}
	if err := netlink.LinkSetUp(lo); err != nil {
		return nil, fmt.Errorf("bring up loopback: %w", err)
	}
	br := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: labnet.Bridge}}
	if err := netlink.LinkAdd(br); err != nil {
		return nil, fmt.Errorf("add bridge: %w", err)
	}
	if err := netlink.AddrAdd(br, addrOf(hubAddress())); err != nil {
		return nil, fmt.Errorf("set the address of the bridge: %w", err)
	}
	if err := netlink.LinkSetUp(br); err != nil {
		return nil, fmt.Errorf("bring up bridge: %w", err)
	}
	if jumbo {
		return &underlay{bridge: br, mtu: labnet.JumboMTU}, nil
	}
	return &underlay{bridge: br, mtu: labnet.MTU}, nil
}

func addrOf(ip net.IP) *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{IP: ip, Mask: net.CIDRMask(24, 32)}}
}

const (
	// firstVNI is the VXLAN network identifier of the first bridge. The next bridges have the
	// next numbers.
	firstVNI  = 100
	vxlanPort = 4789 // RFC 7348
	// kernelPort is the port of the transport kernel, which cannot share that of the bridges. It is the default of Linux.
	kernelPort = 8472
)

// nodeAddress returns the address of node i, counted from 0, and headAddress that of one of several coordinators.
func nodeAddress(i int) net.IP { return labnet.Address(byte(11 + i)) }
func headAddress(i int) net.IP { return labnet.Address(byte(2 + i)) }

// addBridge creates a bridge on a node, and connects it by VXLAN to the bridges of the same
// name on the other nodes. index is the bridge's position in Config.Bridges.
func addBridge(node host, nodes, index int, name string) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("create bridge %s at %s: %w", name, node.addr, err)
		}
	}()
	h, err := netlink.NewHandleAt(node.ns)
	if err != nil {
		return err
	}
	defer h.Close()
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name}}
	if err := h.LinkAdd(bridge); err != nil {
		return err
	}
	tunnel := &netlink.Vxlan{
		LinkAttrs: netlink.LinkAttrs{Name: fmt.Sprintf("vxlan%d", index), MasterIndex: bridge.Index, MTU: 1500},
		VxlanId:   firstVNI + index, SrcAddr: node.addr, Port: vxlanPort, Learning: true,
	}
	if err := h.LinkAdd(tunnel); err != nil {
		return err
	}
	for other := range nodes {
		if nodeAddress(other).Equal(node.addr) {
			continue
		}
		// Send broadcasts to each of the other nodes, instead of to a multicast group as in
		// RFC 7348.
		if err := h.NeighAppend(&netlink.Neigh{
			LinkIndex: tunnel.Index, Family: unix.AF_BRIDGE, State: netlink.NUD_PERMANENT | netlink.NUD_NOARP, Flags: netlink.NTF_SELF,
			HardwareAddr: make(net.HardwareAddr, 6), IP: nodeAddress(other),
		}); err != nil {
			return err
		}
	}
	return errors.Join(h.LinkSetUp(tunnel), h.LinkSetUp(bridge))
}

// addHost creates a namespace and connects it to the bridge. hubEnd is the name of the cable's end at the bridge.
func (u *underlay) addHost(hubEnd string, ip net.IP) (_ host, err error) {
	ns, err := newNamespace()
	if err != nil {
		return host{}, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, ns.Close())
		}
	}()
	const nodeEnd = labnet.Port
	veth := &netlink.Veth{
		LinkAttrs:     netlink.LinkAttrs{Name: hubEnd, MasterIndex: u.bridge.Index, MTU: u.mtu},
		PeerName:      nodeEnd,
		PeerNamespace: netlink.NsFd(int(ns)),
	}
	if err := netlink.LinkAdd(veth); err != nil {
		return host{}, fmt.Errorf("add veth %s: %w", hubEnd, err)
	}
	if err := netlink.LinkSetUp(veth); err != nil {
		return host{}, fmt.Errorf("bring up %s: %w", hubEnd, err)
	}
	h, err := netlink.NewHandleAt(ns)
	if err != nil {
		return host{}, fmt.Errorf("open the namespace of %s: %w", hubEnd, err)
	}
	defer h.Close()
	for _, name := range []string{"lo", nodeEnd} {
		link, err := h.LinkByName(name)
		if err != nil {
			return host{}, fmt.Errorf("find %s of %s: %w", name, hubEnd, err)
		}
		if name == nodeEnd {
			if err := h.AddrAdd(link, addrOf(ip)); err != nil {
				return host{}, fmt.Errorf("set the address of %s: %w", hubEnd, err)
			}
			if err := h.LinkSetMTU(link, u.mtu); err != nil {
				return host{}, fmt.Errorf("set the MTU of %s: %w", hubEnd, err)
			}
		}
		if err := h.LinkSetUp(link); err != nil {
			return host{}, fmt.Errorf("bring up %s of %s: %w", name, hubEnd, err)
		}
	}
	n := host{ns: ns, addr: ip}
	u.hosts = append(u.hosts, n)
	return n, nil
}

// Close closes the handles of the namespaces, which exist until their last process ends.
func (u *underlay) Close() error {
	var errs []error
	for _, n := range u.hosts {
		errs = append(errs, n.ns.Close())
	}
	return errors.Join(errs...)
}

// newNamespace creates a network namespace without a name. The caller stays in its own.
func newNamespace() (netns.NsHandle, error) {
	var ns netns.NsHandle
	err := thread.Throwaway(func() error {
		var err error
		ns, err = netns.New() // moves this thread to the new namespace
		return err
	})
	if err != nil {
		return netns.None(), fmt.Errorf("create a network namespace: %w", err)
	}
	return ns, nil
}

// startIn starts cmd in a network namespace.
func startIn(ns netns.NsHandle, cmd *exec.Cmd) error { return thread.InNetwork(int(ns), cmd.Start) }

// inOwnNamespace reports whether EnterNamespace has moved this process.
func inOwnNamespace() bool { return os.Getenv(namespaceMark) == "1" }
