package fabric_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric/impair"
)

// The markers overtake the frames on a slow wire. A busy machine may let it stand for longer than a cut waits, and the
// cut must then count the rest.
func TestKernel_CutWaitsForFramesOnTheWire(t *testing.T) {
	a, b := newKernelPair(t, 1)
	must(t, a.shell("tc qdisc add dev eth0 root tbf rate 40mbit burst 4k limit 8m"))
	for epoch := range uint64(10) {
		var sent [][]byte
		recorded, missing := cutKernelPair(a, b, 2+2*epoch, func() { sent = a.sendNumbered(500) })
		wantSameFrames(t, "recorded", recorded, sent[:max(len(recorded), len(sent)-int(missing))])
		wantSameFrames(t, "delivered", b.receive(len(sent)), sent)
		if missing == 0 {
			return
		}
		cutKernelPair(a, b, 3+2*epoch, func() {})
	}
	t.Error("each cut has missed frames")
}

func TestKernel_CutCountsWhatTheWireLoses(t *testing.T) {
	a, b := newKernelPair(t, 1)
	must(t, a.shell("tc qdisc add dev eth0 root pfifo limit 0"))
	_, missing := cutKernelPair(a, b, 2, func() {
		a.sendNumbered(3)
		a.sendLong(false, false, 1)
		a.sendLong(true, true, 1)
	})
	if want := uint64(3 + 2*longSegments); missing != want {
		t.Errorf("%d frames are missing, want %d", missing, want)
	}
	if _, missing := cutKernelPair(a, b, 3, func() {}); missing != 0 {
		t.Errorf("the next cut misses %d frames again", missing)
	}
}

func TestKernel_CutTakesBackAndRefillsMoreThanATapHolds(t *testing.T) {
	a, b := newKernelPair(t, 1)
	var sent [][]byte
	sendMany := func() {
		for range kernelnet.Depth * 3 / 4 / 256 { // a processor's backlog takes only 1,000
			sent = append(sent, a.sendNumbered(256)...)
			awaitTrue(t, "they arrive", func() bool { return b.stats().Sent+b.stats().Held > uint64(len(sent)) })
		}
	}
	sendMany()
	recorded, _ := cutKernelPair(a, b, 2, sendMany)
	wantSameFrames(t, "recorded", recorded, sent)
	wantSameFrames(t, "delivered", b.receive(len(sent)), sent)
	if b.awaitBypass(); b.stats().Dropped.Total()+b.stats().Reordered != 0 {
		t.Errorf("dropped: %+v, reordered: %d", b.stats().Dropped, b.stats().Reordered)
	}
}

// The kernel's own path is the oracle for the segments of a long packet, and for their queue.
func TestKernel_PortDeliversAsTheKernelDoes(t *testing.T) {
	a, b := newKernelPair(t, 4)
	used := map[int]bool{}
	for i := range uint16(12) {
		if i == 8 { // from here on, the wire carries segments, as a real one does
			must(t, a.shell("ip link set eth0 gso_max_segs 1"))
		}
		send := func() { a.sendLong(i%4 == 3, i >= 10, 1000+i) }
		b.awaitBypass()
		send()
		direct := b.receiveByQueue(longSegments)
		b.gate()
		send()
		awaitTrue(t, "the port has them", func() bool { return b.stats().Waiting == longSegments })
		must(t, b.fabric.Ungate(kernelCluster, kernelGuest))
		for queue, frames := range b.receiveByQueue(longSegments) {
			if wantSameFrames(t, fmt.Sprint("packet ", i, ", queue ", queue), frames, direct[queue]); len(frames) > 0 {
				used[queue] = true
			}
		}
	}
	if _, missing := cutKernelPair(a, b, 2, func() {}); missing != 0 {
		t.Errorf("the receiver has counted %d frames fewer than the sender", missing)
	}
	if len(used) < 3 {
		t.Errorf("the flows use only the queues %v", used)
	}
}

func TestKernel_GateKeepsTheOrderUnderLoad(t *testing.T) {
	a, b := newKernelPair(t, 1)
	for range 30 {
		b.gate()
		sent := a.sendNumbered(200)
		var opening sync.WaitGroup
		opening.Go(func() { _ = b.fabric.Ungate(kernelCluster, kernelGuest) })
		sent = append(sent, a.sendNumbered(600)...)
		opening.Wait()
		wantSameFrames(t, "delivered", b.receive(len(sent)), sent)
		b.awaitBypass()
	}
}

func TestKernel_FramesFlowWithoutAFabric(t *testing.T) {
	a, b := newKernelPair(t, 1)
	for _, n := range []*kernelNode{a, b} {
		n.stop()
		n.node = newNode(t, n.name, nil)
	}
	wantSameFrames(t, "delivered", a.sendNumbered(10), b.receive(10))
	a.join(b)
	b.join(a)
	if _, missing := cutKernelPair(a, b, 2, func() {}); missing != 0 {
		t.Errorf("the new fabrics miss %d frames", missing)
	}
}

func TestKernel_DeafGuestLosesItsFrames(t *testing.T) {
	a, b := newKernelPair(t, 1)
	a.sendNumbered(5)
	rule := impair.Rule{ID: "down", Action: impair.Hold, For: time.Minute, Cushion: kernelGuest, Deaf: true}
	must(t, b.fabric.BeginFault(kernelCluster, 1, rule, false))
	a.sendNumbered(5)
	awaitTrue(t, "all are dropped", func() bool { return b.stats().Dropped.Fault == 10 })
	_, err := b.fabric.ReadFault(kernelCluster, rule.ID, true)
	must(t, err)
	b.awaitBypass()
	wantSameFrames(t, "delivered", a.sendNumbered(1), b.receive(1))
}

func TestKernel_OnlyThePeerMaySend(t *testing.T) {
	a, b := newKernelPair(t, 1)
	must(t, a.shell("ip address add 192.0.2.9/24 dev eth0"))
	earlier := a.plan
	earlier.Epoch--
	to := net.UDPAddrFromAddrPort(netip.AddrPortFrom(kernelAddress(b.id), kernelnet.DefaultPort))
	for i, sender := range []struct {
		on   *kernelNode
		from string
		vni  int
	}{
		{b, "192.0.2.2:600", a.plan.VNI()},  // a process of the node itself
		{a, "192.0.2.1:1024", a.plan.VNI()}, // a user of the peer, or its NAT
		{a, "192.0.2.9:600", a.plan.VNI()},  // another machine
		{a, "192.0.2.1:600", earlier.VNI()},
		{a, "192.0.2.1:600", a.plan.VNI()},
	} {
		must(t, sender.on.host.Do(func() error {
			conn, err := net.DialUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(sender.from)), to)
			if err != nil {
				return err
			}
			vxlan := binary.BigEndian.AppendUint32([]byte{8, 0, 0, 0}, uint32(sender.vni)<<8)
			_, err = conn.Write(slices.Concat(vxlan, a.numbered(i)))
			return errors.Join(err, conn.Close())
		}))
	}
	wantSameFrames(t, "delivered", b.receive(1), [][]byte{a.numbered(4)})
}

// Under vhost-net, QEMU discards the first frame that it gets while its guest is stopped.
func TestKernel_AbandonedCutPlugsTheTap(t *testing.T) {
	a, b := newKernelPair(t, 1)
	discardOne := func() { _, _ = b.tap[0].Read(make([]byte, 2000)) }
	b.gate()
	var guest sync.WaitGroup
	guest.Go(discardOne)
	_, err := b.fabric.Drain(budget(t), kernelCluster, kernelGuest, testBudget)
	must(t, err)
	guest.Wait()
	sent := a.sendNumbered(3)
	b.fabric.Abandon()
	discardOne()
	wantSameFrames(t, "delivered", b.receive(len(sent)), sent)
}

// The guest of an abandoned cut may have run, and read some of its frames, while the others were taken back.
func TestKernel_AbandonedCutCountsWhatItHasTakenBack(t *testing.T) {
	a, b := newKernelPair(t, 1)
	before := b.stats().Sent
	sent := a.sendNumbered(3)
	awaitTrue(t, "they arrive", func() bool { return b.stats().Sent == before+3 })
	must(t, b.fabric.BeginCut(kernelCluster, 2, []string{a.name, b.name}, testBudget))
	b.gate()
	must(t, b.fabric.PassCut(budget(t), kernelCluster, 2, kernelGuest))
	b.fabric.Abandon()
	if wantSameFrames(t, "delivered", b.receive(len(sent)), sent); b.stats().Reordered != 3 {
		t.Errorf("%d frames may have been overtaken, want 3", b.stats().Reordered)
	}
}
