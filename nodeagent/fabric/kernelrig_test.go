package fabric_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"fermata/internal/kernelnet"
	"fermata/internal/offload"
	"fermata/nodeagent/fabric"
	"fermata/protocol/mustrun"
	"fermata/vmm/descriptor"
)

// kernelNode has one card with the transport kernel. The test takes the place of its guest, which has no offloads for
// receiving: so the kernel segments what bypasses the fabric.
type kernelNode struct {
	*node
	t    *testing.T
	id   int
	host *kernelnet.Space
	plan kernelnet.Plan
	tap  kernelnet.Tap
}

const kernelCluster, kernelGuest = "k", "g"

func kernelAddress(id int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(1 + id)}) }

func newSpace(t *testing.T) *kernelnet.Space {
	s, err := kernelnet.NewSpace()
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

// newKernelPair returns two nodes in namespaces of their own, with a cable between them.
func newKernelPair(t *testing.T, queues int) (a, b *kernelNode) {
	mustrun.Need(t, mustrun.NetNS)
	a = &kernelNode{node: newNode(t, "a", nil), t: t, host: newSpace(t)}
	b = &kernelNode{node: newNode(t, "b", nil), t: t, host: newSpace(t), id: 1}
	must(t, b.host.Do(func() error {
		return a.shell(fmt.Sprint("ip link add eth0 type veth peer name eth0 netns ", unix.Gettid()))
	}))
	a.start(b, queues)
	b.start(a, queues)
	a.send(a.numbered(0)) // the nodes resolve each other's addresses
	b.receive(1)
	return a, b
}

func (n *kernelNode) shell(script string) error {
	return n.host.Do(func() error {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", script, err, out)
		}
		return nil
	})
}

func (n *kernelNode) start(peer *kernelNode, queues int) {
	t, space := n.t, newSpace(n.t)
	// Like a real card's interrupt, one processor receives everything. A veth could otherwise reorder.
	must(t, n.shell(fmt.Sprintf(`ip address add %s/24 dev eth0; ip link set eth0 up; ip link set lo up
unshare --mount sh -ec 'mount -t sysfs none /sys; echo 1 >/sys/class/net/eth0/queues/rx-0/rps_cpus'`,
		kernelAddress(n.id))))
	n.plan = kernelnet.Plan{Cluster: kernelCluster, Network: "lan", Epoch: 1, Peers: []kernelnet.Peer{
		{Node: peer.name, Address: kernelAddress(peer.id), Cards: []kernelnet.MAC{kernelnet.MAC(guestMAC(peer.id))}},
	}}
	must(t, n.host.Do(func() (err error) {
		if n.plan.Underlay, err = kernelnet.Find("eth0", 0); err != nil {
			return err
		}
		return space.Build(t.Context(), n.plan)
	}))
	tap, err := space.NewTap(queues)
	must(t, err)
	t.Cleanup(func() { must(t, tap.Close()) })
	n.tap = tap
	n.join(peer)
}

func (n *kernelNode) join(peer *kernelNode) {
	t := n.t
	var copies []*os.File
	for _, queue := range n.tap {
		f, err := descriptor.CopyFile(queue)
		must(t, err)
		copies = append(copies, f)
	}
	must(t, n.fabric.CreateCluster(kernelCluster, 1))
	must(t, n.fabric.Join(fabric.PortConfig{
		Cluster: kernelCluster, Network: "lan", Guest: kernelGuest, NIC: "net0", MAC: guestMAC(n.id),
		Kernel: &fabric.KernelCard{Tap: copies, Peers: []string{peer.name}},
	}))
	must(t, n.fabric.SetPeers(kernelCluster, []fabric.Peer{{Node: peer.name, Address: peer.addr}}))
	n.awaitBypass()
}

func (n *kernelNode) stats() fabric.PortStats {
	s, err := n.fabric.ClusterStats(kernelCluster)
	must(n.t, err)
	return s.Ports[0].PortStats
}

func (n *kernelNode) awaitBypass() {
	n.t.Helper()
	awaitTrue(n.t, "frames bypass the port", func() bool { return n.stats().Bypassed })
}

func (n *kernelNode) gate() {
	_, err := n.fabric.Gate(kernelCluster, kernelGuest, time.Minute)
	must(n.t, err)
}

// numbered returns a frame for the other node's card.
func (n *kernelNode) numbered(i int) []byte { return testFrame(n.id, 1-n.id, uint64(i), 1000) }

func (n *kernelNode) send(frames ...[]byte) {
	for _, f := range frames {
		_, err := n.tap[0].Write(append(make([]byte, offload.HeaderBytes), f...))
		must(n.t, err)
	}
}

func (n *kernelNode) sendNumbered(count int) (frames [][]byte) {
	for i := range count {
		frames = append(frames, n.numbered(i))
	}
	n.send(frames...)
	return frames
}

// longSegments is the number of frames that one packet of sendLong is on a wire.
const longSegments = 21

// sendLong sends a TCP packet whose segments and checksums are left to the card.
func (n *kernelNode) sendLong(v6, tagged bool, port uint16) {
	const size = 1200
	tcp := header.TCP(bytes.Repeat([]byte("payload"), (longSegments-1)*size/7+11))
	from, to := tcpip.AddrFrom4([4]byte{10, 0, 0, 1}), tcpip.AddrFrom4([4]byte{10, 0, 0, 2})
	ip, kind, etherType := make([]byte, 20), byte(unix.VIRTIO_NET_HDR_GSO_TCPV4), []byte{8, 0}
	header.IPv4(ip).Encode(&header.IPv4Fields{
		TotalLength: uint16(20 + len(tcp)), ID: 7, TTL: 64, Protocol: unix.IPPROTO_TCP, SrcAddr: from, DstAddr: to,
	})
	header.IPv4(ip).SetChecksum(^header.IPv4(ip).CalculateChecksum())
	if v6 {
		from, to = tcpip.AddrFrom16([16]byte{0xfd, 1}), tcpip.AddrFrom16([16]byte{0xfd, 2})
		ip, kind = append(make([]byte, 40), unix.IPPROTO_TCP, 0, 1, 4, 0, 0, 0, 0), unix.VIRTIO_NET_HDR_GSO_TCPV6
		etherType = []byte{0x86, 0xdd}
		header.IPv6(ip).Encode(&header.IPv6Fields{
			PayloadLength: uint16(8 + len(tcp)), TransportProtocol: unix.IPPROTO_DSTOPTS, SrcAddr: from, DstAddr: to,
		})
	}
	if tagged {
		etherType = append([]byte{0x81, 0, 0, 5}, etherType...)
	}
	tcp.Encode(&header.TCPFields{
		SrcPort: port, DstPort: 80, SeqNum: 1<<32 - 5000, DataOffset: 20, Flags: header.TCPFlagAck | header.TCPFlagPsh,
		Checksum: header.PseudoHeaderChecksum(header.TCPProtocolNumber, from, to, uint16(len(tcp))),
	})
	headers := slices.Concat[[]byte](guestMAC(1-n.id), guestMAC(n.id), etherType, ip)
	virtio := []byte{unix.VIRTIO_NET_HDR_F_NEEDS_CSUM, kind}
	for _, field := range []int{len(headers) + 20, size, len(headers), header.TCPChecksumOffset} {
		virtio = binary.LittleEndian.AppendUint16(virtio, uint16(field))
	}
	_, err := n.tap[0].Write(slices.Concat(virtio, headers, tcp))
	must(n.t, err)
}

// receiveByQueue waits for some frames, and returns all that have arrived.
func (n *kernelNode) receiveByQueue(count int) [][][]byte {
	n.t.Helper()
	queues := make([][][]byte, len(n.tap))
	awaitTrue(n.t, "the frames arrive", func() bool {
		for i := range queues {
			frames, err := n.tap[i : i+1].TakeBack()
			must(n.t, err)
			queues[i], count = append(queues[i], frames...), count-len(frames)
		}
		return count <= 0
	})
	return queues
}

func (n *kernelNode) receive(count int) [][]byte {
	n.t.Helper()
	return slices.Concat(n.receiveByQueue(count)...)
}

// cutKernelPair cuts both nodes, and returns the result of b. Before its guest stops, a sends what inFlight does.
func cutKernelPair(a, b *kernelNode, epoch uint64, inFlight func()) (recorded [][]byte, missing uint64) {
	t, both := a.t, []*kernelNode{a, b}
	for _, n := range both {
		must(t, n.fabric.BeginCut(kernelCluster, epoch, []string{a.name, b.name}, time.Minute))
		n.gate()
	}
	inFlight()
	for _, n := range both {
		must(t, n.fabric.PassCut(budget(t), kernelCluster, epoch, kernelGuest))
		must(t, n.fabric.SendMarkers(kernelCluster, epoch))
	}
	for _, n := range both {
		var err error
		missing, err = n.fabric.AwaitFlush(budget(t), kernelCluster, epoch)
		must(t, err)
		state, err := n.fabric.ChannelState(kernelCluster, epoch)
		must(t, err)
		recorded = state[fabric.PortKey{Guest: kernelGuest, NIC: "net0"}]
		must(t, n.fabric.Ungate(kernelCluster, kernelGuest))
		n.fabric.EndCut(kernelCluster, epoch)
	}
	return recorded, missing
}

func wantSameFrames(t *testing.T, what string, got, want [][]byte) {
	t.Helper()
	if !slices.EqualFunc(got, want, bytes.Equal) {
		t.Fatalf("%s: the %d frames differ from the %d that are due", what, len(got), len(want))
	}
}
