package depend

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"net"
	"sync"

	"golang.org/x/sys/unix"
)

// A message is a bare Ethernet frame, which needs no address or name, and takes no port from the program. It has the
// magic, a Standing, the name of a guest behind its length, and an HMAC of these. Silent asks that guest for its own.
const (
	etherType  = 0xb688 // 0x88b6, which IEEE 802 leaves for local use, in the order of the network
	magic      = "fermata-depend-1"
	maxMessage = len(magic) + 2 + 255 + sha256.Size
)

// Peers is this guest's connection to the inits on its networks.
//
// Concurrency: safe for use by several goroutines.
type Peers struct {
	name   string
	secret []byte // keeps out damaged frames, and those of other clusters on a bridge
	socket int

	mu    sync.Mutex
	heard map[string]Standing // guarded by mu
}

// Open takes the name of this guest, and the secret of its cluster.
func Open(name string, secret []byte) (*Peers, error) {
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, etherType)
	if err != nil {
		return nil, fmt.Errorf("open a socket for depends_on: %w", err)
	}
	return &Peers{name: name, secret: secret, socket: socket, heard: map[string]Standing{}}, nil
}

// Serve answers questions and collects answers, for ever.
func (p *Peers) Serve(own func() Standing) {
	frame := make([]byte, maxMessage)
	for {
		n, from, err := unix.Recvfrom(p.socket, frame, 0)
		if err != nil { // a signal has interrupted it
			continue
		}
		switch guest, s, valid := p.decode(frame[:n]); {
		case !valid:
		case s != Silent:
			p.mu.Lock()
			p.heard[guest] = s
			p.mu.Unlock()
		case guest == p.name:
			_ = unix.Sendto(p.socket, p.encode(guest, own()), unix.MSG_DONTWAIT, from) // the other asks again
		}
	}
}

// ask sends a question on all cards, and returns the last answer to an earlier one.
func (p *Peers) ask(guest string) Standing {
	cards, _ := net.Interfaces() // the caller asks again
	for _, card := range cards {
		if card.Flags&net.FlagBroadcast != 0 {
			_ = unix.Sendto(p.socket, p.encode(guest, Silent), unix.MSG_DONTWAIT, &unix.SockaddrLinklayer{
				Protocol: etherType, Ifindex: card.Index, Halen: 6, Addr: [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff},
			})
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.heard[guest]
}

func (p *Peers) encode(guest string, s Standing) []byte {
	message := append(append([]byte(magic), byte(s), byte(len(guest))), guest...)
	sum := hmac.New(sha256.New, p.secret)
	sum.Write(message)
	return sum.Sum(message)
}

func (p *Peers) decode(frame []byte) (guest string, s Standing, valid bool) {
	rest, ours := bytes.CutPrefix(frame, []byte(magic))
	if !ours || len(rest) < 2 || len(rest) < 2+int(rest[1]) {
		return "", Silent, false
	}
	guest, s = string(rest[2:][:rest[1]]), Standing(rest[0])
	return guest, s, s <= Unstartable && hmac.Equal(frame, p.encode(guest, s))
}
