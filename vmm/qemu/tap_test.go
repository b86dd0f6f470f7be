package qemu_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/vmm/qemu"
	"fermata/vmm/vmmtest"
)

// tapCard returns a card on a TAP device with headers, in a namespace of its own, and a socket for the host's side.
// With vhost, the card uses vhost-net if this machine has it.
func tapCard(t *testing.T, vhost bool) (card qemu.NIC, host *os.File) {
	t.Helper()
	card = qemu.NIC{Name: "eth0", MAC: "02:00:00:00:00:01", TAP: true}
	keep := func(fd int) *os.File {
		f := os.NewFile(uintptr(fd), "tap")
		t.Cleanup(func() { must(t, f.Close()) })
		return f
	}
	runtime.LockOSThread()
	home, err := netns.Get()
	must(t, err)
	defer func() {
		must(t, errors.Join(netns.Set(home), home.Close()))
		runtime.UnlockOSThread()
	}()
	must(t, unix.Unshare(unix.CLONE_NEWNET))
	tap := &netlink.Tuntap{Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR}
	tap.Name, tap.Queues = "tap0", 1
	must(t, netlink.LinkAdd(tap))
	card.File = tap.Fds[0]
	t.Cleanup(func() { must(t, card.File.Close()) })
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	must(t, errors.Join(err, netlink.LinkSetUp(tap)))
	host = keep(fd)
	kind := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, vmmtest.FrameType))
	must(t, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: kind, Ifindex: tap.Index}))
	if vhost {
		if fd, err := unix.Open("/dev/vhost-net", unix.O_RDWR|unix.O_CLOEXEC, 0); err == nil {
			card.Keep = keep(fd)
		}
	}
	t.Logf("vhost-net: %t", card.Keep != nil)
	return card, host
}

// wantAnswer sends the guest a frame, which it returns with its addresses swapped.
func wantAnswer(t *testing.T, host *os.File, number byte) {
	t.Helper()
	sent := binary.BigEndian.AppendUint16([]byte{2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0xfe}, vmmtest.FrameType)
	sent = append(sent, bytes.Repeat([]byte{number}, 100)...)
	_, err := host.Write(sent)
	must(t, errors.Join(err, host.SetReadDeadline(time.Now().Add(budget))))
	got := make([]byte, 2*len(sent))
	n, err := host.Read(got)
	if err != nil || n != len(sent) || !bytes.Equal(got[12:n], sent[12:]) {
		t.Fatalf("the answer to frame %d is % x, %v", number, got[:n], err)
	}
}

// A guest with offloads moves between hosts with and without vhost-net.
func TestTAP_RestoresWithOffloads(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	c := smallConfig(t, "first")
	card, host := tapCard(t, true)
	c.RNG, c.NICs, c.Confine = true, []qemu.NIC{card}, confined(t)
	m := launch(t, c)
	for i, vhost := range []bool{false, true} {
		must(t, m.Continue(t.Context()))
		awaitSteps(t, m, 1)
		wantAnswer(t, host, byte(i))
		card, host = tapCard(t, vhost)
		m = restoreLike(t, m, func(c qemu.Config) qemu.Config {
			c.NICs = []qemu.NIC{card}
			return c
		})
	}
	must(t, m.Continue(t.Context()))
	wantAnswer(t, host, 2)
}
