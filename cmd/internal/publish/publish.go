// Package publish opens the ports of containers on this machine, and leads their connections and datagrams through the
// coordinator to the guests. Clients see what they would see of Docker's proxy: each connection is accepted at once,
// and closed if the guest then refuses it.
package publish

import (
	"context"
	"errors"
	"net"
	"os/exec"
	"slices"
	"sync"
	"time"

	"fermata/protocol/api"
)

// Config says which ports to open, and where they lead.
type Config struct {
	Operator api.OperatorClient // required
	Cluster  string             // required; it need not run yet, and may be rolled back
	Ports    []Port

	// Apart opens the ports in a new network namespace, which leads nowhere else. Only Start gets there.
	Apart bool
	// Coordinators are the addresses of Operator, which fermata can then still reach from that namespace.
	Coordinators []string

	// Failed, if set, learns of connections that have failed on their way, and not because of their guest or client.
	// It may be called concurrently.
	Failed func(error)
}

// Ports are open ports.
//
// Concurrency: safe for use by several goroutines.
type Ports struct {
	cfg   Config     // immutable; its Ports have their numbers
	apart *namespace // immutable; nil: the ports are in that of this process
	calls calls

	stop    context.CancelFunc
	serving sync.WaitGroup
}

// Open opens all ports, or none. ctx bounds only that. It makes no call to the coordinator.
func Open(ctx context.Context, cfg Config) (*Ports, error) {
	if cfg.Apart {
		return openApart(ctx, cfg)
	}
	sockets, err := Listen(ctx, cfg.Ports)
	if err != nil {
		return nil, err
	}
	return sockets.Serve(cfg)
}

// Serve is Open for sockets that exist. It takes them over, and ignores cfg.Ports and cfg.Apart.
func (s *Sockets) Serve(cfg Config) (*Ports, error) {
	defer s.Close() // the listeners have copies
	if cfg.Failed == nil {
		cfg.Failed = func(error) {}
	}
	cfg.Ports = slices.DeleteFunc(slices.Clone(s.Ports), func(p Port) bool { return p.coordinator != "" })
	ctx, stop := context.WithCancel(context.Background())
	p := &Ports{cfg: cfg, stop: stop, calls: calls{
		room: make(chan struct{}, maxCalls), turns: make(chan struct{}, maxTurns), open: map[*call]bool{},
	}}
	for i, file := range s.Files {
		if port := s.Ports[s.PortOf[i]]; port.Protocol == UDP {
			socket, err := net.FilePacketConn(file)
			if err != nil {
				return nil, errors.Join(err, p.Close())
			}
			p.serving.Go(func() { p.serveUDP(ctx, port, socket.(*net.UDPConn)) })
		} else {
			l, err := net.FileListener(file)
			if err != nil {
				return nil, errors.Join(err, p.Close())
			}
			p.serving.Go(func() { p.serveTCP(ctx, port, l.(*net.TCPListener)) })
		}
	}
	return p, nil
}

// Close closes the ports and resets their connections. It leaves the commands of Start to their callers.
func (p *Ports) Close() error {
	p.stop()
	p.serving.Wait()
	if p.apart != nil {
		p.apart.close()
	}
	return nil
}

// Bound returns the ports in their order, with the numbers that they have got.
func (p *Ports) Bound() []Port { return slices.Clone(p.cfg.Ports) }

// Connections returns how many connections guests have accepted. The datagrams from one socket count as one.
func (p *Ports) Connections() uint64 { return p.calls.reached.Load() }

// Activity returns when clients have first and last connected or sent something, or zero times.
func (p *Ports) Activity() (first, last time.Time) { return p.calls.activity() }

// Reset resets the present connections to these guests, also those that still wait for an answer.
func (p *Ports) Reset(guests ...string) { p.calls.end(guests) }

// Start is cmd.Start, in the network namespace in which the ports are open.
func (p *Ports) Start(cmd *exec.Cmd) error {
	if p.apart == nil {
		return cmd.Start()
	}
	if len(p.apart.env) > 0 {
		cmd.Env = append(cmd.Environ(), p.apart.env...)
	}
	return p.apart.start(cmd)
}
