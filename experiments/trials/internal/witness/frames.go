package witness

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/bits"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// The UDP ports on which a guest receives. A fault that names the first must spare the second.
const (
	AimedPort  = 7001
	SparedPort = 7002
)

// The size of a datagram's payload, and of its frame.
const (
	payloadBytes = 1000
	FrameBytes   = 14 + 20 + 8 + payloadBytes
)

// receiveBytes is the buffer of a socket. Datagrams wait there until Received is called.
const receiveBytes = 32 << 20

// Address is that of a card.
type Address struct {
	MAC [6]byte
	IP  [4]byte
}

// Flow is a series of numbered datagrams. None is ever repeated, and none needs ARP.
type Flow struct {
	ID           uint32
	From, To     Address // From need not be the sender's own
	Port         uint16
	First, Count int // of the numbers
}

// Arrival is a datagram that has arrived.
type Arrival struct {
	Number  int
	Flipped int           // bits of its payload
	Uptime  time.Duration // at its arrival or later
}

// card sends and receives flows.
type card struct {
	address  Address
	index    int
	out      int   // packet socket
	in       []int // UDP sockets
	mu       sync.Mutex
	arrivals map[uint32][]Arrival // by flow; guarded by mu
}

func openCard(ip net.IP) (*card, error) {
	device, err := net.InterfaceByName("eth0")
	if err != nil {
		return nil, err
	}
	c := &card{
		address: Address{[6]byte(device.HardwareAddr), [4]byte(ip.To4())}, index: device.Index,
		arrivals: map[uint32][]Arrival{},
	}
	if c.out, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0); err != nil {
		return nil, err
	}
	for _, port := range []int{AimedPort, SparedPort} {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err == nil {
			err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBytes),
				unix.Bind(fd, &unix.SockaddrInet4{Port: port}))
		}
		if err != nil {
			return nil, err
		}
		c.in = append(c.in, fd)
	}
	return c, nil
}

// Send sends a flow as fast as the card takes it.
func (w *Witness) Send(f Flow, _ *None) error {
	for n := f.First; n < f.First+f.Count; n++ {
		if err := w.card.send(f, n); err != nil {
			return err
		}
	}
	return nil
}

// Trickle begins to send ten datagrams of a flow each second, without end. It ignores Flow.Count.
func (w *Witness) Trickle(f Flow, _ *None) error {
	go func() {
		for n := f.First; w.card.send(f, n) == nil; n++ { // the receiver notices the end
			time.Sleep(100 * time.Millisecond)
		}
	}()
	return nil
}

func (c *card) send(f Flow, number int) error {
	for {
		err := unix.Sendto(c.out, f.frame(number), 0, &unix.SockaddrLinklayer{Ifindex: c.index})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Received returns all datagrams of a flow that the kernel has accepted, in their order.
func (w *Witness) Received(flow uint32, arrivals *[]Arrival) error {
	c := w.card
	c.mu.Lock()
	defer c.mu.Unlock()
	b := make([]byte, payloadBytes)
	for _, fd := range c.in {
		for {
			if _, err := unix.Read(fd, b); errors.Is(err, unix.EAGAIN) {
				break
			} else if err != nil {
				return err
			}
			id, a := parse(b)
			a.Uptime = time.Since(w.booted)
			c.arrivals[id] = append(c.arrivals[id], a)
		}
	}
	*arrivals = slices.Clone(c.arrivals[flow])
	return nil
}

// parse reads a payload, which repeats the flow's ID and the number. The first three copies outvote a flipped bit.
func parse(payload []byte) (flow uint32, a Arrival) {
	read := binary.BigEndian.Uint64
	x, y, z := read(payload), read(payload[8:]), read(payload[16:])
	word := x&y | x&z | y&z
	for c := range slices.Chunk(payload, 8) {
		a.Flipped += bits.OnesCount64(read(c) ^ word)
	}
	a.Number = int(uint32(word))
	return uint32(word >> 32), a
}

// frame returns a datagram with its headers (RFC 768 and RFC 791).
func (f Flow) frame(number int) []byte {
	const udpBytes = 8 + payloadBytes
	short := func(n uint16) []byte { return binary.BigEndian.AppendUint16(nil, n) }
	word := binary.BigEndian.AppendUint64(nil, uint64(f.ID)<<32|uint64(number))
	ends := slices.Concat(f.From.IP[:], f.To.IP[:])
	udp := slices.Concat(short(f.Port), short(f.Port), short(udpBytes), short(0), bytes.Repeat(word, payloadBytes/8))
	copy(udp[6:], short(checksum(slices.Concat(ends, short(unix.IPPROTO_UDP), short(udpBytes), udp))))
	ip := slices.Concat([]byte{0x45, 0}, short(20+udpBytes), []byte{0, 0, 0, 0, 64, unix.IPPROTO_UDP, 0, 0}, ends)
	copy(ip[10:], short(checksum(ip)))
	return slices.Concat(f.To.MAC[:], f.From.MAC[:], short(unix.ETH_P_IP), ip, udp)
}

// checksum is that of RFC 1071, for an even number of bytes. It is never 0, which UDP takes for none.
func checksum(b []byte) uint16 {
	var sum uint32
	for i := 0; i < len(b); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(b[i:]))
	}
	return uint16(0xffff - sum%0xffff)
}
