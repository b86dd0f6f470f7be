package dataplane

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fencer"
	"fermata/protocol/fencing"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
)

// attachGateway returns the gateway's end of its wire.
func attachGateway(t *testing.T, n *processNode) *os.File {
	near, far, err := fabric.NewGatewayPair()
	must(t, err)
	t.Cleanup(func() { must(t, far.Close()) })
	must(t, far.SetDeadline(time.Now().Add(time.Minute)))
	must(t, n.plane.AttachUplink(fabric.UplinkConfig{
		Cluster: testCluster, Network: "net", Outside: outside.Allow, Device: near, Gateway: netip.MustParseAddr("10.0.0.1"),
	}))
	return far
}

var everybody = [6]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// sendPacket sends a frame that looks like an IPv4 packet, and returns it.
func (c *card) sendPacket(to [6]byte, address string, number uint64) []byte {
	b := frameTo(c.id, 0, number)
	copy(b, to[:])
	binary.BigEndian.PutUint16(b[12:], 0x0800)
	copy(b[30:], netip.MustParseAddr(address).AsSlice())
	_, err := c.far.Write(b)
	must(c.t, err)
	return b
}

func wantFrame(t *testing.T, gateway *os.File, want []byte) {
	t.Helper()
	got := make([]byte, len(want))
	if _, err := gateway.Read(got); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("the gateway has got %x, %v; want %x", got, err, want)
	}
}

func fromGateway(t *testing.T, gateway *os.File, number uint64) {
	b, own := frameTo(0, 0, number), subnet.GatewayMAC()
	copy(b, append(everybody[:], own[:]...))
	_, err := gateway.Write(b)
	must(t, err)
}

// Frames keep their order, so one that arrives shows that those before it have not.
func TestGateway_ServesOnlyItsNodeAlsoAfterAHandover(t *testing.T) {
	n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
	cards := cluster(t, &n1.planeNode, &n2.planeNode)
	must(t, n1.plane.Belongs(testCluster, guestName(1), Process{PID: os.Getpid()}))
	gateway1, gateway2 := attachGateway(t, n1), attachGateway(t, n2)
	n1.upgrade(otherBuild(t))

	fromGateway(t, gateway1, 99)
	await(t, "the gateway's broadcast", func() bool { return len(cards[0].got()) == 1 })
	wantFrame(t, gateway1, cards[0].sendPacket(everybody, "255.255.255.255", 2))
	cards[0].send(2)
	await(t, "the guest's frame", func() bool { return slices.Contains(cards[1].got(), 1) })
	if got := cards[1].got(); len(got) != 1 {
		t.Errorf("the guest on the other node has got the frames %v, want only that of the guest", got)
	}
	wantFrame(t, gateway2, cards[1].sendPacket(subnet.GatewayMAC(), "10.0.0.1", 3))

	wantFrame(t, gateway1, cards[0].sendPacket(subnet.GatewayMAC(), "192.0.2.1", 4))
	expired := fencer.Lease{Begun: fencer.Now() - time.Hour, TTL: time.Minute}
	must(t, n1.plane.Fence([]fencer.Order{{Cluster: testCluster, Epoch: 1, Policy: fencing.Isolate, Lease: expired}}))
	cards[0].sendPacket(subnet.GatewayMAC(), "192.0.2.1", 5)
	cards[0].sendPacket(everybody, "192.0.2.1", 6)
	wantFrame(t, gateway1, cards[0].sendPacket(subnet.GatewayMAC(), "10.0.0.1", 7))
}

func TestGateway_FrameInFlightIsPartOfTheCut(t *testing.T) {
	n := newProcessNode(t, "n1")
	guest, gateway := cluster(t, &n.planeNode)[0], attachGateway(t, n)
	must(t, n.plane.BeginCut(testCluster, 2, []string{"n1"}, time.Minute))
	gate(t, n.plane, testCluster, guestName(1), time.Minute)
	fromGateway(t, gateway, 1)
	await(t, "the frame to wait at the gate", func() bool { return n.stats().Ports[0].Waiting == 1 })
	must(t, n.plane.PassCut(t.Context(), testCluster, 2, guestName(1)))
	must(t, n.plane.Ungate(testCluster, guestName(1)))
	must(t, n.plane.SendMarkers(t.Context(), testCluster, 2))
	must(t, n.plane.WaitMarkers(t.Context(), testCluster, 2))
	state, err := n.plane.ChannelState(t.Context(), testCluster, 2)
	if err != nil || len(state[nicOf(1)]) != 1 {
		t.Errorf("channel state %v, %v; want the gateway's frame", state, err)
	}
	await(t, "the frame", func() bool { return len(guest.got()) == 1 })
}
