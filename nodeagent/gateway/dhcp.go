package gateway

import (
	"bytes"
	"encoding/binary"
	"net"
	"strings"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"fermata/protocol/subnet"
)

// Values of RFC 2131.
const (
	dhcpServerPort = 67
	dhcpClientPort = 68
	broadcastFlag  = 0x8000
	// minBOOTP is the size below which some clients ignore a message (RFC 1542, section 2.1).
	minBOOTP = 300
)

// answerDHCP gives a card of the specification its address, and ignores all others.
func (g *Gateway) answerDHCP(message []byte) {
	packet := gopacket.NewPacket(message, layers.LayerTypeDHCPv4, gopacket.Default)
	request, ok := packet.Layer(layers.LayerTypeDHCPv4).(*layers.DHCPv4)
	if !ok || request.Operation != layers.DHCPOpRequest || len(request.ClientHWAddr) != 6 {
		return
	}
	h, known := g.byMAC[[6]byte(request.ClientHWAddr)]
	if !known {
		return
	}
	kind := g.answerTo(request, h)
	if kind == layers.DHCPMsgTypeUnspecified {
		return
	}
	reply := &layers.DHCPv4{
		Operation: layers.DHCPOpReply, HardwareType: layers.LinkTypeEthernet, Xid: request.Xid, Flags: request.Flags,
		ClientHWAddr: request.ClientHWAddr,
		Options: layers.DHCPOptions{
			layers.NewDHCPOption(layers.DHCPOptMessageType, []byte{byte(kind)}),
			layers.NewDHCPOption(layers.DHCPOptServerID, g.address.AsSlice()),
		},
	}
	to := net.IPv4bcast
	if kind != layers.DHCPMsgTypeNak {
		reply.ClientIP, reply.YourClientIP = request.ClientIP, h.Address.AsSlice()
		reply.Options = append(reply.Options, g.leaseOptions(h)...)
		if request.Flags&broadcastFlag == 0 {
			to = reply.YourClientIP
		}
	}
	for reply.Len() < minBOOTP {
		reply.Options = append(reply.Options, layers.NewDHCPOption(layers.DHCPOptPad, nil))
	}
	ip := &layers.IPv4{Version: 4, TTL: 64, Protocol: layers.IPProtocolUDP, SrcIP: g.address.AsSlice(), DstIP: to}
	datagram := &layers.UDP{SrcPort: dhcpServerPort, DstPort: dhcpClientPort}
	out, complete := gopacket.NewSerializeBuffer(), gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}
	if datagram.SetNetworkLayerForChecksum(ip) == nil &&
		gopacket.SerializeLayers(out, complete, ip, datagram, reply) == nil {
		g.link.send(h.MAC, header.IPv4ProtocolNumber, out.Bytes())
	}
}

// answerTo returns the type of the reply, which is unspecified if the request needs none (RFC 2131, section 4.3).
func (g *Gateway) answerTo(request *layers.DHCPv4, h subnet.Host) layers.DHCPMsgType {
	options := map[layers.DHCPOpt][]byte{layers.DHCPOptRequestIP: request.ClientIP.To4()}
	for _, o := range request.Options {
		options[o.Type] = o.Data
	}
	kind := options[layers.DHCPOptMessageType]
	server, chosen := options[layers.DHCPOptServerID]
	switch {
	case len(kind) != 1, chosen && !bytes.Equal(server, g.address.AsSlice()):
		return layers.DHCPMsgTypeUnspecified
	case layers.DHCPMsgType(kind[0]) == layers.DHCPMsgTypeDiscover:
		return layers.DHCPMsgTypeOffer
	case layers.DHCPMsgType(kind[0]) != layers.DHCPMsgTypeRequest:
		return layers.DHCPMsgTypeUnspecified
	case bytes.Equal(options[layers.DHCPOptRequestIP], h.Address.AsSlice()):
		return layers.DHCPMsgTypeAck
	default: // such as the lease of the guest from which the image was saved
		return layers.DHCPMsgTypeNak
	}
}

// leaseOptions describes a lease that never expires, however long its guest waits in a checkpoint.
func (g *Gateway) leaseOptions(h subnet.Host) layers.DHCPOptions {
	var search []byte // RFC 3397
	for label := range strings.SplitSeq(subnet.Domain+".", ".") {
		search = append(append(search, byte(len(label))), label...)
	}
	n := g.cfg.Network
	options := layers.DHCPOptions{
		layers.NewDHCPOption(layers.DHCPOptLeaseTime, []byte{0xff, 0xff, 0xff, 0xff}),
		layers.NewDHCPOption(layers.DHCPOptSubnetMask, net.CIDRMask(n.Prefix.Bits(), 32)),
		layers.NewDHCPOption(layers.DHCPOptDNS, g.address.AsSlice()),
		layers.NewDHCPOption(layers.DHCPOptHostname, []byte(h.Guest)),
		layers.NewDHCPOption(layers.DHCPOptDomainName, []byte(subnet.Domain)),
		layers.NewDHCPOption(layers.DHCPOptDomainSearch, search),
		layers.NewDHCPOption(layers.DHCPOptInterfaceMTU, binary.BigEndian.AppendUint16(nil, uint16(n.MTU))),
	}
	if n.NAT { // without a route, a guest learns at once that there is no way out
		options = append(options, layers.NewDHCPOption(layers.DHCPOptRouter, g.address.AsSlice()))
	}
	return options
}
