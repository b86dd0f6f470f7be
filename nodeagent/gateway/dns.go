package gateway

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/protocol/subnet"
)

const (
	dnsPort = 53
	dnsTTL  = 60 // seconds
	// maxQuery is the size of a message over UDP (RFC 1035, section 4.2.1), which maxAnswers fit into.
	maxQuery   = 512
	maxAnswers = 12
	// maxLookups bounds the questions that guests can have open at the node's resolver.
	maxLookups   = 32
	lookupBudget = 4 * time.Second // resolvers in guests wait for 5
)

func (g *Gateway) startDNS(ctx context.Context) error {
	own := fullAddress(g.address, dnsPort)
	socket, err := gonet.DialUDP(g.stack, &own, nil, ipv4.ProtocolNumber)
	if err != nil {
		return err
	}
	g.closeWith(ctx, socket)
	g.spawn(func() { g.serveDNS(ctx, socket) })
	return nil
}

func (g *Gateway) serveDNS(ctx context.Context, socket net.PacketConn) {
	lookups, buf := make(slots, maxLookups), make([]byte, maxQuery)
	for ctx.Err() == nil {
		n, from, err := socket.ReadFrom(buf)
		if err != nil {
			continue
		}
		var parser dnsmessage.Parser
		query, err := parser.Start(bytes.Clone(buf[:n]))
		if err != nil || query.Response || query.OpCode != 0 {
			continue
		}
		q, err := parser.Question()
		if err != nil {
			continue
		}
		reply := func(code dnsmessage.RCode, answers []dnsmessage.ResourceBody) {
			if packed, err := dnsReply(query, q, code, answers); err == nil {
				_, _ = socket.WriteTo(packed, from) // the guest asks again
			}
		}
		switch answers, code, ours := g.lookUpGuest(q); {
		case ours:
			reply(code, answers)
		case !g.cfg.Network.NAT: // a guest with several cards then asks its next server
			reply(dnsmessage.RCodeRefused, nil)
		case lookups.take():
			g.spawn(func() {
				defer lookups.free()
				reply(g.lookUpOutside(ctx, q))
			})
		}
	}
}

func dnsReply(
	query dnsmessage.Header, q dnsmessage.Question, code dnsmessage.RCode, answers []dnsmessage.ResourceBody,
) ([]byte, error) {
	m := dnsmessage.Message{Questions: []dnsmessage.Question{q}, Header: dnsmessage.Header{
		ID: query.ID, Response: true, RecursionDesired: query.RecursionDesired, RecursionAvailable: true, RCode: code,
	}}
	for _, body := range answers[:min(len(answers), maxAnswers)] {
		about := dnsmessage.ResourceHeader{Name: q.Name, Class: dnsmessage.ClassINET, TTL: dnsTTL}
		m.Answers = append(m.Answers, dnsmessage.Resource{Header: about, Body: body})
	}
	return m.Pack()
}

// lookUpGuest answers a question about a name or an address of the network. ours is false for all others.
func (g *Gateway) lookUpGuest(q dnsmessage.Question) (_ []dnsmessage.ResourceBody, _ dnsmessage.RCode, ours bool) {
	name := strings.ToLower(strings.TrimSuffix(q.Name.String(), "."))
	var answer dnsmessage.ResourceBody
	if reversed, is := strings.CutSuffix(name, ".in-addr.arpa"); is {
		parts := strings.Split(reversed, ".")
		slices.Reverse(parts)
		address, _ := netip.ParseAddr(strings.Join(parts, ".")) // an invalid one is not in the table
		h, known := g.byAddress[address]
		if !known {
			return nil, dnsmessage.RCodeNameError, true
		}
		if full, err := dnsmessage.NewName(h.Guest + "." + subnet.Domain + "."); err == nil && q.Type == dnsmessage.TypePTR {
			answer = &dnsmessage.PTRResource{PTR: full}
		}
	} else {
		guest, inDomain := strings.CutSuffix(name, "."+subnet.Domain)
		address, known := g.cfg.Network.AddressOf(guest)
		if !known {
			return nil, dnsmessage.RCodeNameError, inDomain || !strings.Contains(name, ".")
		}
		if q.Type == dnsmessage.TypeA {
			answer = &dnsmessage.AResource{A: address.As4()}
		}
	}
	if answer == nil {
		return nil, dnsmessage.RCodeSuccess, true
	}
	return []dnsmessage.ResourceBody{answer}, dnsmessage.RCodeSuccess, true
}

// lookUpOutside asks the node's resolver, but only for IPv4 addresses.
func (g *Gateway) lookUpOutside(
	ctx context.Context, q dnsmessage.Question,
) (_ dnsmessage.RCode, answers []dnsmessage.ResourceBody) {
	if q.Type != dnsmessage.TypeA {
		return dnsmessage.RCodeSuccess, nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupBudget)
	defer cancel()
	addresses, err := g.cfg.Resolve(ctx, q.Name.String())
	if failure, ok := errors.AsType[*net.DNSError](err); ok && failure.IsNotFound {
		return dnsmessage.RCodeNameError, nil
	}
	if err != nil {
		return dnsmessage.RCodeServerFailure, nil
	}
	for _, a := range addresses {
		if a = a.Unmap(); a.Is4() {
			answers = append(answers, &dnsmessage.AResource{A: a.As4()})
		}
	}
	return dnsmessage.RCodeSuccess, answers
}
