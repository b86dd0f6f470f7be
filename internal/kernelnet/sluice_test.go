package kernelnet_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/kernelnet"
	"fermata/internal/offload"
	"fermata/internal/rawfd"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait"
)

// bridged are two taps on a Linux bridge. The receiver has a sluice.
type bridged struct {
	*kernelnet.Sluice
	t                *testing.T
	space            *kernelnet.Space
	sender, receiver kernelnet.Tap
	sent             uint32
}

func newBridged(t *testing.T) *bridged {
	b := newBridgedTaps(t)
	b.addSluice()
	return b
}

func (b *bridged) addSluice() {
	var err error
	b.Sluice, err = kernelnet.NewSluice(b.receiver)
	must(b.t, err)
	b.t.Cleanup(func() { _ = b.Close() })
}

func newBridgedTaps(t *testing.T) (b *bridged) {
	mustrun.Need(t, mustrun.NetNS)
	space, err := kernelnet.NewSpace()
	must(t, err)
	b = &bridged{t: t, space: space}
	for _, tap := range []*kernelnet.Tap{&b.sender, &b.receiver} {
		*tap, err = space.NewTap(1)
		must(t, err)
	}
	b.shell("ip link add br0 up type bridge mcast_snooping 0; for t in 0 1; do ip link set guest$t master br0 up; done")
	t.Cleanup(func() { _ = errors.Join(b.sender.Close(), b.receiver.Close(), space.Close()) })
	must(t, b.receiver[0].SetReadDeadline(time.Now().Add(time.Minute)))
	return b
}

func (b *bridged) shell(script string) {
	must(b.t, b.space.Do(exec.CommandContext(b.t.Context(), "bash", "-ec", script).Run))
}

const addresses = "\x02\x00\x00\x00\x00\x02\x02\x00\x00\x00\x00\x01"

func numbered(i uint32) []byte {
	head := append(make([]byte, offload.HeaderBytes), addresses+"\x88\xb6"...)
	return append(binary.BigEndian.AppendUint32(head, i), make([]byte, 42)...)
}

func (b *bridged) send(count int) {
	for range count {
		if _, err := b.sender[0].Write(numbered(b.sent)); err != nil {
			b.t.Error(err)
		}
		b.sent++
	}
}

func (b *bridged) read() []byte {
	packet := make([]byte, 1<<16)
	n, err := b.receiver[0].Read(packet)
	if err != nil {
		b.t.Error(err)
	}
	return packet[:n]
}

// shut also takes the sentinel, as a running guest does.
func (b *bridged) shut() {
	var guest sync.WaitGroup
	defer guest.Wait()
	guest.Go(func() { b.read() })
	must(b.t, b.Shut(b.t.Context(), b.receiver))
}

// open also discards one frame, as QEMU does while its guest is stopped.
func (b *bridged) open() {
	must(b.t, b.Open())
	b.read()
}

func (b *bridged) want(from, to uint32, lost uint64) {
	b.t.Helper()
	frames, err := b.receiver.TakeBack()
	if must(b.t, err); len(frames) != int(to-from) || b.Lost() != lost {
		b.t.Fatalf("%d frames have arrived and %d are lost, want %d and %d", len(frames), b.Lost(), to-from, lost)
	}
	for i, frame := range frames {
		if !bytes.Equal(frame, numbered(from + uint32(i))[offload.HeaderBytes:]) {
			b.t.Fatalf("frame %d is %x", i, frame)
		}
	}
}

func TestSluice_PutsAPlugBeforeAllFramesAndKeepsTheirOrder(t *testing.T) {
	b := newBridged(t)
	for range 20 {
		first := b.sent
		b.shut()
		b.send(100)
		var outside sync.WaitGroup
		outside.Go(func() { b.send(500) })
		b.open()
		outside.Wait()
		b.want(first, b.sent, 0)
	}
}

func TestNewSluice_LosesNothingAtATapThatIsReady(t *testing.T) {
	for range 5 {
		b := newBridgedTaps(t)
		must(t, kernelnet.ReadyForSluice(b.receiver))
		busy, end := context.WithCancel(t.Context())
		var outside sync.WaitGroup
		outside.Go(func() {
			for b.sent < kernelnet.Depth && wait.For(busy, 20*time.Microsecond) == nil {
				b.send(1)
			}
		})
		b.addSluice()
		end()
		outside.Wait()
		b.want(0, b.sent, 0)
	}
}

func TestNewSluice_RefusesATapWithTheQdiscIngress(t *testing.T) {
	b := newBridgedTaps(t)
	b.shell("tc qdisc add dev guest1 ingress")
	if _, err := kernelnet.NewSluice(b.receiver); err == nil || !strings.Contains(err.Error(), "qdisc ingress") {
		t.Errorf("got %v, want an error that names the qdisc", err)
	}
}

const segment, payload = 1024, 30 << 10

func longPacket() []byte {
	header := []byte{1, unix.VIRTIO_NET_HDR_GSO_TCPV6, 74, 0, 0, segment >> 8, 54, 0, 16, 0}
	ip := []byte{0: 0x60, 4: payload >> 8, 5: 20, 6: unix.IPPROTO_TCP, 7: 64, 8: 0xfd, 23: 1, 24: 0xfd, 39: 2}
	return slices.Concat(header, []byte(addresses+"\x86\xdd"), ip, []byte{12: 0x50, 19: 0}, make([]byte, payload))
}

// The path without the sluice is the oracle.
func TestSluice_LeavesALongPacketWhole(t *testing.T) {
	b := newBridged(t)
	must(t, rawfd.With(b.receiver[0], func(fd int) error {
		return unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO6)
	}))
	long := longPacket()
	_, err := b.sender[0].Write(long)
	must(t, err)
	direct := b.read()
	b.shut()
	_, err = b.sender[0].Write(long)
	must(t, err)
	b.open()
	if held := b.read(); !bytes.Equal(held, direct) || len(held) != len(long) {
		t.Errorf("got %d bytes, and %d without the sluice; want the same %d", len(held), len(direct), len(long))
	}
}

func TestSluice_PassesAllPartsOfAPacketThatTheKernelHasSplit(t *testing.T) {
	b := newBridged(t)
	b.shell("ip link set fermatah0 gso_max_segs 1")
	b.shut()
	_, err := b.sender[0].Write(longPacket())
	must(t, err)
	b.send(1)
	b.open()
	if frames, err := b.receiver.TakeBack(); len(frames) != payload/segment+1 || b.Lost() != 0 {
		t.Errorf("%d frames have arrived and %d are lost (%v), want %d", len(frames), b.Lost(), err, payload/segment+1)
	}
}

func TestSluice_CountsWhatItHasNoRoomFor(t *testing.T) {
	b := newBridged(t)
	b.shut()
	b.send(kernelnet.Depth + surplus)
	b.open()
	b.want(0, kernelnet.Depth, surplus)
	b.send(1)
	b.want(b.sent-1, b.sent, surplus)
}

func TestSluice_StaysShutOnlyWhileItsProcessLives(t *testing.T) {
	b := newBridged(t)
	b.shut()
	b.send(3)
	time.Sleep(1200 * time.Millisecond) // past the first deadline
	b.open()
	b.want(0, 3, 0)
	b.shut()
	must(t, b.Close())
	time.Sleep(time.Second)
	b.send(3)
	b.want(3, 6, 0)
}

func TestSluice_KeepsTheFramesOfAGuestThatTakesNone(t *testing.T) {
	b := newBridged(t)
	b.send(3)
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if err := b.Shut(ctx, b.receiver); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Shut: %v, want its deadline", err)
	}
	b.send(3)
	must(t, b.Open())
	b.want(0, 6, 0)
}

func TestSluice_PassesNothingOnThatTheNodeSendsToItsHoldTap(t *testing.T) {
	b := newBridged(t)
	b.shut()
	b.shell("ip address add 192.0.2.1/24 dev fermatah0; echo >/dev/udp/192.0.2.2/9")
	b.send(3)
	b.open()
	b.want(0, 3, 0)
}
