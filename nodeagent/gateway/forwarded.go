package gateway

import (
	"context"
	"net/netip"
	"sync"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"fermata/internal/datagrams"
	"fermata/nodeagent/internal/gatewayctl"
	"fermata/nodeagent/internal/hostport"
)

// forwardedPort returns the source port for a connection from an operator's machine; see package hostport. The ports
// take turns, so one that is still in TIME-WAIT has been there for long, and can be taken. If all are busy, connecting
// from the result fails.
func (g *Gateway) forwardedPort(protocol tcpip.TransportProtocolNumber, to netip.AddrPort) uint16 {
	const count = hostport.Last - hostport.First + 1
	id := stack.TransportEndpointID{
		LocalAddress: toStack(g.address), RemoteAddress: toStack(to.Addr()), RemotePort: to.Port(),
	}
	for range count {
		id.LocalPort = uint16(hostport.First + g.portTurn.Add(1)%count)
		earlier := g.stack.FindTransportEndpoint(ipv4.ProtocolNumber, protocol, id, nicID)
		if earlier == nil {
			break
		}
		if e, is := earlier.(*tcp.Endpoint); is && e.EndpointState() == tcp.StateTimeWait {
			e.Abort()
			break
		}
	}
	return id.LocalPort
}

// serveDatagrams carries the datagrams of one client, until the guest refuses one or both are idle.
func (g *Gateway) serveDatagrams(ctx context.Context, agent stream, to netip.AddrPort) {
	near, far := fullAddress(g.address, g.forwardedPort(udp.ProtocolNumber, to)), fullAddress(to.Addr(), to.Port())
	guest, err := gonet.DialUDP(g.stack, &near, &far, ipv4.ProtocolNumber)
	if err != nil {
		_, _ = agent.Write([]byte{refused}) // the agent may have gone
		return
	}
	_, _ = agent.Write([]byte{connected})                                // if it has gone, relay notices
	end := sync.OnceFunc(func() { _, _ = guest.Close(), agent.Close() }) // they buffer nothing
	relay(ctx, guest, datagrams.Stream{Bytes: gatewayctl.NewConn(agent)}, func() {}, end)
}
