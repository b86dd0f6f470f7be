package gateway

import (
	"net/netip"
	"sync"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/subnet"
)

// link is the stack's card. It carries IP packets: Ethernet and ARP are done here, from the table, because the
// stack would answer ARP for every address once it accepts them all for NAT.
type link struct {
	*channel.Endpoint
	gateway *Gateway

	mu    sync.Mutex
	frame []byte // guarded by mu; is reused
}

func newLink(g *Gateway) *link {
	return &link{Endpoint: channel.New(0, g.cfg.Network.MTU, ""), gateway: g}
}

// WritePackets implements stack.LinkEndpoint. It drops packets for addresses that no card has.
func (l *link) WritePackets(packets stack.PacketBufferList) (int, tcpip.Error) {
	for _, p := range packets.AsSlice() {
		to := fromStack(header.IPv4(p.NetworkHeader().Slice()).DestinationAddress())
		if h, known := l.gateway.byAddress[to]; known {
			l.send(h.MAC, header.IPv4ProtocolNumber, p.AsSlices()...)
		}
	}
	return packets.Len(), nil
}

// send waits only while the switch does not read.
func (l *link) send(to [6]byte, kind tcpip.NetworkProtocolNumber, payload ...[]byte) {
	from := subnet.GatewayMAC()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.frame = append(append(append(l.frame[:0], to[:]...), from[:]...), byte(kind>>8), byte(kind))
	for _, part := range payload {
		l.frame = append(l.frame, part...)
	}
	_, _ = l.gateway.cfg.Wire.Write(l.frame) // if the wire is closed, readFrames notices
}

// readFrames handles the frames of guests until the wire is closed.
func (g *Gateway) readFrames() {
	buf := make([]byte, frame.Max)
	for {
		n, err := g.cfg.Wire.Read(buf)
		if err != nil {
			return
		}
		g.receive(buf[:n])
	}
}

func (g *Gateway) receive(data []byte) {
	if len(data) < header.EthernetMinimumSize {
		return
	}
	switch payload := data[header.EthernetMinimumSize:]; header.Ethernet(data).Type() {
	case header.ARPProtocolNumber:
		g.answerARP(payload)
	case header.IPv4ProtocolNumber:
		if ip := header.IPv4(payload); ip.IsValid(len(ip)) {
			g.receiveIP(frame.Source(data), ip[:ip.TotalLength()])
		}
	}
}

func (g *Gateway) owns(a netip.Addr) bool { return a == g.address || a == g.forwarder }

func (g *Gateway) answerARP(request header.ARP) {
	if !request.IsValid() || request.Op() != header.ARPRequest ||
		!g.owns(netip.AddrFrom4([4]byte(request.ProtocolAddressTarget()))) {
		return
	}
	own := subnet.GatewayMAC()
	reply := make(header.ARP, header.ARPSize)
	reply.SetIPv4OverEthernet()
	reply.SetOp(header.ARPReply)
	copy(reply.HardwareAddressSender(), own[:])
	copy(reply.ProtocolAddressSender(), request.ProtocolAddressTarget())
	copy(reply.HardwareAddressTarget(), request.HardwareAddressSender())
	copy(reply.ProtocolAddressTarget(), request.ProtocolAddressSender())
	g.link.send([6]byte(request.HardwareAddressSender()), header.ARPProtocolNumber, reply)
}

func (g *Gateway) receiveIP(card [6]byte, ip header.IPv4) {
	from, to, protocol := fromStack(ip.SourceAddress()), fromStack(ip.DestinationAddress()), ip.TransportProtocol()
	if datagram := header.UDP(ip.Payload()); protocol == header.UDPProtocolNumber && ip.FragmentOffset() == 0 &&
		len(datagram) >= header.UDPMinimumSize && datagram.DestinationPort() == dhcpServerPort {
		g.answerDHCP(datagram.Payload())
		return
	}
	// A guest may use the address of any of its cards, but not that of another guest.
	if h, known := g.byAddress[from]; !known || h.Guest != g.byMAC[card].Guest {
		return
	}
	// The stack would answer a ping in the name of any address.
	translated := protocol == header.TCPProtocolNumber || protocol == header.UDPProtocolNumber
	if !g.owns(to) && (!g.cfg.Network.NAT || !translated) {
		return
	}
	packet := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(ip)})
	g.link.InjectInbound(header.IPv4ProtocolNumber, packet)
	packet.DecRef()
}
