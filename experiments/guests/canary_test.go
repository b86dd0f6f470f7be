package guests

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
)

// seat is a network namespace with a canary and a TAP device eth0, whose other end the test
// reads and writes. It replaces a guest at a lower cost.
type seat struct {
	tap    *os.File
	report bytes.Buffer // output of the canary; only valid after wait
	wait   func() error
}

// seatCanary starts the canary of guest index in a new network namespace. count is the number of
// guests. The namespace ends with the canary and the TAP device.
func seatCanary(t *testing.T, binary string, index, count int) *seat {
	t.Helper()
	s := &seat{}
	cmd := exec.Command(binary, "-i", fmt.Sprint(index), "-c", fmt.Sprint(count), "-n", "10.77.0",
		"-d", "eth0", "-r", "400", "-s", "256", "-w", AllWires, "-t", "1", "-g", "0.5", "-1")
	cmd.Stdout, cmd.Stderr = &s.report, os.Stderr
	s.wait = cmd.Wait
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with this goroutine
		started <- func() error {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return fmt.Errorf("unshare: %w", err)
			}
			var err error
			if s.tap, err = openTAP("eth0"); err != nil {
				return err
			}
			if err := setUpNIC("eth0", Cluster{}.Address(index).String(), MAC(index, 0)); err != nil {
				return err
			}
			return cmd.Start() // a child inherits the namespace of the thread
		}()
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.tap.Close()
		if cmd.ProcessState == nil {
			cmd.Process.Kill()
			cmd.Wait()
		}
	})
	return s
}

func openTAP(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("create TAP device: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

func setUpNIC(name, address string, mac []byte) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	addr, err := netlink.ParseAddr(address + "/24")
	if err != nil {
		return err
	}
	return errors.Join(
		netlink.LinkSetHardwareAddr(link, mac),
		netlink.AddrAdd(link, addr),
		netlink.LinkSetUp(link),
	)
}

// injury is a fault that the wire applies to a data datagram.
type injury int

const (
	drop injury = iota
	double
	holdBack // deliver it after the next datagram of the same pair
	flip     // flip one bit
	swap     // swap two 16-bit words, which does not change the UDP checksum
	injuries
)

// badWire is a bad network. It applies an injury to every tenth data datagram, and drops every
// fiftieth segment of TCP streams.
type badWire struct {
	mu       sync.Mutex
	data     int                // number of data datagrams so far; guarded by mu
	segments int                // number of TCP segments so far; guarded by mu
	held     map[[3]byte][]byte // datagrams held back, by wire and pair of guests; guarded by mu
	done     [injuries]int      // number of injuries of each kind; guarded by mu
}

// network returns the frames to deliver in place of one that was sent. It is called concurrently.
type network func(frame []byte) [][]byte

// forward passes the frames that seat from sends through a network, until its device is closed.
func forward(seats []*seat, from int, carry network) error {
	frame := make([]byte, 2048)
	for {
		n, err := seats[from].tap.Read(frame)
		if errors.Is(err, os.ErrClosed) {
			return nil
		}
		if err != nil {
			return err
		}
		for _, f := range carry(bytes.Clone(frame[:n])) {
			for to, s := range seats {
				if to == from || (f[0]&1 == 0 && int(f[5]) != to+1) {
					continue
				}
				if _, err := s.tap.Write(f); err != nil && !errors.Is(err, os.ErrClosed) {
					return err
				}
			}
		}
	}
}

// payloadOf returns the offset of the canary's datagram in a frame, or 0 if the frame contains none.
func payloadOf(f []byte) int {
	const udp, bare, udpPort = 42, 14, 36
	switch {
	case len(f) < udp+200:
		return 0
	case binary.BigEndian.Uint16(f[12:]) == 0x88b6:
		return bare
	case binary.BigEndian.Uint16(f[12:]) == 0x0800 && f[23] == unix.IPPROTO_UDP && binary.BigEndian.Uint16(f[udpPort:]) == 7700:
		return udp
	}
	return 0
}

// isSegment reports whether a frame contains a TCP segment with data.
func isSegment(f []byte) bool {
	return len(f) > 100 && binary.BigEndian.Uint16(f[12:]) == 0x0800 && f[23] == unix.IPPROTO_TCP
}

// injure applies an injury to a frame if it is due, and returns the frames to deliver instead.
func (w *badWire) injure(f []byte) [][]byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	if isSegment(f) {
		if w.segments++; w.segments%50 == 0 {
			return nil
		}
	}
	payload := payloadOf(f)
	if payload == 0 {
		return [][]byte{f}
	}
	pair := [3]byte{byte(payload), f[11], f[5]}
	if before := w.held[pair]; before != nil {
		delete(w.held, pair)
		w.done[holdBack]++
		return [][]byte{f, before}
	}
	w.data++
	if w.data%10 != 0 {
		return [][]byte{f}
	}
	kind := injury(w.data / 10 % int(injuries))
	if kind == holdBack {
		w.held[pair] = f
		return nil
	}
	w.done[kind]++
	switch kind {
	case drop:
		return nil
	case double:
		return [][]byte{f, f}
	case flip:
		f[payload+100] ^= 1
	case swap:
		i := payload + 100
		f[i], f[i+1], f[i+2], f[i+3] = f[i+2], f[i+3], f[i], f[i+1]
	}
	return [][]byte{f}
}

// runCanaries lets count canaries send to each other over a network, and returns their final counts.
func runCanaries(t *testing.T, count int, carry network) Summary {
	t.Helper()
	mustrun.Need(t, mustrun.NetNS, mustrun.GuestImage)
	var seats []*seat
	for i := range count {
		seats = append(seats, seatCanary(t, filepath.Join(mustrun.GuestDir(t), "canary"), i+1, count))
	}
	var hub sync.WaitGroup
	for i := range seats {
		hub.Go(func() {
			if err := forward(seats, i, carry); err != nil {
				t.Errorf("wire of guest %d: %v", i+1, err)
			}
		})
	}
	consoles := map[string]io.Reader{}
	for i, s := range seats {
		if err := s.wait(); err != nil {
			t.Errorf("canary of guest %d: %v", i+1, err)
		}
		consoles[Name(i+1)] = &s.report
	}
	for _, s := range seats {
		s.tap.Close()
	}
	hub.Wait()

	got, err := Summarise(consoles)
	if err != nil {
		t.Fatal(err)
	}
	if !got.CanaryComplete {
		t.Fatalf("not complete: %+v", got)
	}
	return got
}

// TestCanary_WaitsForAStalledStream drops all TCP segments until long after the canaries have stopped
// sending. TCP delivers the blocks in the end, so none is lost.
func TestCanary_WaitsForAStalledStream(t *testing.T) {
	const stall = 2500 * time.Millisecond // much longer than the canaries send, plus their grace period
	firstSegment := sync.OnceValue(time.Now)
	got := runCanaries(t, 2, func(f []byte) [][]byte {
		if isSegment(f) && time.Since(firstSegment()) < stall {
			return nil
		}
		return [][]byte{f}
	})
	if stream := got.Pairs[Pair{From: Name(1), To: Name(2), Wire: "tcp"}]; !got.Totals.Clean() || stream.Received == 0 {
		t.Errorf("%+v: want every datagram received", got.Pairs)
	}
}

// TestCanary_LoadsNoWholeMagic: if the canary loaded the magic number of receipts into a register, the
// registers that the kernel saves could look like a receipt.
func TestCanary_LoadsNoWholeMagic(t *testing.T) {
	mustrun.Need(t, mustrun.GuestImage)
	program, err := os.ReadFile(filepath.Join(mustrun.GuestDir(t), "canary"))
	if err != nil {
		t.Fatal(err)
	}
	if found := Search(program).Receipts; len(found) > 0 {
		t.Error("the program contains the whole magic number; store it in halves")
	}
}

// TestCanary_CountsEveryInjury proves that the canary counts exactly: it must report as many faults as
// the wire has caused.
func TestCanary_CountsEveryInjury(t *testing.T) {
	w := &badWire{held: map[[3]byte][]byte{}}
	got := runCanaries(t, 3, w.injure)
	// Datagrams that are still held back at the end were never delivered.
	w.done[drop] += len(w.held)
	want := Totals{
		Sent:      got.Totals.Sent,
		Lost:      int64(w.done[drop] + w.done[flip] + w.done[swap]),
		Doubled:   uint64(w.done[double]),
		Reordered: uint64(w.done[holdBack]),
		Corrupt:   uint64(w.done[flip] + w.done[swap]),
	}
	want.Received = want.Sent - uint64(want.Lost)
	if got.Totals != want {
		t.Errorf("totals\n got %+v\nwant %+v", got.Totals, want)
	}
	for kind, n := range w.done {
		if n == 0 {
			t.Errorf("injury %d never happened, so the test proves nothing", kind)
		}
	}
	again := uint64(0)
	for pair, f := range got.Pairs {
		if f.Sent == 0 || pair.Wire == "tcp" && f.Lost != 0 {
			t.Errorf("%+v: %+v", pair, f)
		}
	}
	for guest, k := range got.Kernel {
		again += k.TCPRetransmits
		if k.UDPReceiveBuffer != 0 || k.DeviceRxDropped != 0 || k.DeviceTxDropped != 0 {
			t.Errorf("kernel of %s dropped: %+v", guest, k)
		}
	}
	if again == 0 {
		t.Error("no kernel retransmitted a segment, although some were dropped")
	}
}
