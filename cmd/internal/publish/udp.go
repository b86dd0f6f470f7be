package publish

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"

	"fermata/internal/datagrams"
	"fermata/protocol/api"
	"fermata/protocol/attach"
)

const (
	// maxFlows bounds the clients of one socket, which never say that they are done. A further one replaces the one that
	// has been silent longest.
	maxFlows = 256
	// maxQueued bounds the datagrams of a client that wait for their call. A socket's buffer holds as many small ones.
	maxQueued = 256
)

// flow is the call that carries the datagrams of one client. The gateway ends it when it is idle.
type flow struct {
	client netip.AddrPort
	queue  chan []byte
	life   context.Context
	end    context.CancelFunc
}

func (p *Ports) serveUDP(ctx context.Context, port Port, socket *net.UDPConn) {
	var carrying sync.WaitGroup
	defer carrying.Wait()
	carrying.Go(func() {
		<-ctx.Done()
		_ = socket.Close() // it buffers nothing
	})
	var flows []*flow // the most recent one is last
	for buf := make([]byte, datagrams.MaxBytes); ; {
		n, client, err := socket.ReadFromUDPAddrPort(buf)
		if err != nil {
			if ctx.Err() == nil {
				p.cfg.Failed(port.failure(err))
			}
			return
		}
		p.calls.noteActivity()
		var f *flow
		if i := slices.IndexFunc(flows, func(f *flow) bool { return f.client == client }); i >= 0 {
			f = flows[i]
			flows = slices.Delete(flows, i, i+1)
		} else if len(flows) == maxFlows {
			flows[0].end()
			flows = slices.Delete(flows, 0, 1)
		}
		if f == nil || f.life.Err() != nil {
			f = &flow{client: client, queue: make(chan []byte, maxQueued)}
			f.life, f.end = context.WithCancel(ctx)
			carrying.Go(func() {
				defer f.end()
				carry := func(ctx context.Context) error { return p.carry(ctx, f, port, socket) }
				if err := p.calls.run(f.life, port.Guest, carry); err != nil {
					p.cfg.Failed(port.failure(err))
				}
			})
		}
		flows = append(flows, f)
		select {
		case f.queue <- bytes.Clone(buf[:n]):
		default:
		}
	}
}

func (p *Ports) carry(ctx context.Context, f *flow, port Port, socket *net.UDPConn) error {
	dialled := p.calls.takeTurn(ctx)
	conn, err := attach.Dial(ctx, p.cfg.Operator, &api.AttachTarget{
		Cluster: p.cfg.Cluster, Guest: port.Guest, Port: uint32(port.Target), Udp: true,
	})
	if dialled(); err != nil {
		return err
	}
	p.calls.reached.Add(1)
	guest := datagrams.Stream{Bytes: conn}
	var answering sync.WaitGroup
	defer answering.Wait()
	answering.Go(func() {
		defer f.end()
		buf := make([]byte, datagrams.MaxBytes)
		for n, err := guest.Read(buf); err == nil; n, err = guest.Read(buf) {
			_, _ = socket.WriteToUDPAddrPort(buf[:n], f.client) // a datagram may get lost
		}
	})
	for {
		select {
		case datagram := <-f.queue:
			_, _ = guest.Write(datagram) // if the call has ended, its reader notices
		case <-ctx.Done():
			return nil
		}
	}
}
