package gateway

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/miekg/dns"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"
)

const (
	dnsPort = 53
	dnsTTL  = 60 // seconds
	// maxDNSDatagram fits into the smallest MTU of IPv6, 1280 bytes, with its headers. So it needs no fragments.
	maxDNSDatagram = 1232
	// dnsIdle is how long a connection may wait for a question or for its reader (RFC 7766, section 6.2.3).
	dnsIdle = 10 * time.Second
)

func (g *Gateway) startDNS(ctx context.Context) error {
	own := fullAddress(g.address, dnsPort)
	socket, err := gonet.DialUDP(g.stack, &own, nil, ipv4.ProtocolNumber)
	if err != nil {
		return err
	}
	g.closeWith(ctx, socket)
	listener, err := g.listenDNS(own)
	if err != nil {
		return err
	}
	g.closeWith(ctx, listener)
	g.spawn(func() { g.serveDNS(ctx, socket) })
	g.spawn(func() { g.accept(ctx, listener, g.serveDNSStream) })
	return nil
}

// listenDNS returns a listener whose connections, unlike others, give up on a guest that takes no answers.
func (g *Gateway) listenDNS(own tcpip.FullAddress) (net.Listener, error) {
	const backlog = 8 * maxDNSStreams
	var events waiter.Queue
	endpoint, failure := g.stack.NewEndpoint(tcp.ProtocolNumber, ipv4.ProtocolNumber, &events)
	if failure != nil {
		return nil, asError(failure)
	}
	limit := tcpip.TCPUserTimeoutOption(dnsIdle)
	err := errors.Join(
		asError(endpoint.SetSockOpt(&limit)), asError(endpoint.Bind(own)), asError(endpoint.Listen(backlog)))
	if err != nil {
		endpoint.Close()
		return nil, err
	}
	return gonet.NewTCPListener(g.stack, &events, endpoint), nil
}

func (g *Gateway) serveDNS(ctx context.Context, socket net.PacketConn) {
	for ctx.Err() == nil {
		buf, query := make([]byte, maxDNSDatagram), new(dns.Msg)
		n, from, err := socket.ReadFrom(buf)
		if err != nil || query.Unpack(buf[:n]) != nil || query.Response {
			continue
		}
		room := dns.MinMsgSize
		if options := query.IsEdns0(); options != nil {
			room = min(int(options.UDPSize()), maxDNSDatagram)
		}
		send := func(a answer) { _, _ = socket.WriteTo(a.pack(query, room), from) } // the guest asks again
		card := from.(*net.UDPAddr).AddrPort().Addr().Unmap()
		q := g.quotas[card] // receiveIP admits only cards
		if a, known := g.answerAtOnce(card, query); known {
			send(a)
		} else if q.take(q.lookups, &q.refusals.DNSLimit) {
			g.spawn(func() {
				defer q.lookups.free()
				send(g.resolver.lookUp(ctx, query))
			})
		}
	}
}

// serveDNSStream answers the questions on a TCP connection, one after the other.
func (g *Gateway) serveDNSStream(ctx context.Context, guest stream) {
	from, connected := guest.RemoteAddr().(*net.TCPAddr)
	if !connected {
		return
	}
	card := from.AddrPort().Addr().Unmap()
	q := g.quotas[card]
	if !q.take(q.dnsStreams, &q.refusals.DNSLimit) {
		return
	}
	defer q.dnsStreams.free()
	for conn := (&dns.Conn{Conn: guest}); guest.SetDeadline(time.Now().Add(dnsIdle+lookupBudget)) == nil; {
		query, err := conn.ReadMsg()
		if err != nil || query.Response {
			return
		}
		a, known := g.answerAtOnce(card, query)
		if !known {
			a = g.resolver.lookUp(ctx, query)
		}
		if _, err := conn.Write(a.pack(query, dns.MaxMsgSize)); err != nil {
			return
		}
	}
}

// answerAtOnce answers a query from a card, unless that takes the node's resolver.
func (g *Gateway) answerAtOnce(card netip.Addr, query *dns.Msg) (_ answer, known bool) {
	options := query.IsEdns0()
	switch {
	case query.Opcode != dns.OpcodeQuery: // such as an update, which a server might accept from the node's address
		return answer{code: dns.RcodeRefused}, true
	case len(query.Question) != 1:
		return answer{code: dns.RcodeFormatError}, true
	case options != nil && options.Version() != 0: // RFC 6891, section 6.1.3
		return answer{code: dns.RcodeBadVers}, true
	case !asksForRecords(query.Question[0]):
		return answer{code: dns.RcodeRefused}, true
	}
	return g.lookUpGuest(g.byAddress[card].Guest, query.Question[0])
}

// asksForRecords is false for zone transfers, key exchanges and the other types from 128 on that are no data (RFC 6895,
// section 3.1), and for questions about the server itself.
func asksForRecords(q dns.Question) bool {
	return q.Qclass == dns.ClassINET && (q.Qtype < 128 || q.Qtype >= dns.TypeANY)
}

// answer is a reply without what it repeats of its query.
type answer struct {
	code                      int
	records, authority, extra []dns.RR
	authentic                 bool // the node's name server has validated it
}

func recordHeader(name string, kind uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: dnsTTL}
}

// pack returns the reply to a query. If it needs more than room bytes, it is cut, and says so.
func (a answer) pack(query *dns.Msg, room int) []byte {
	reply := new(dns.Msg).SetRcode(query, a.code)
	reply.RecursionAvailable, reply.AuthenticatedData = true, a.authentic
	reply.Answer, reply.Ns, reply.Extra = a.records, a.authority, a.extra
	if options := query.IsEdns0(); options != nil {
		reply.SetEdns0(maxDNSDatagram, options.Do())
	}
	reply.Truncate(room)
	packed, err := reply.Pack()
	if err != nil {
		packed, _ = new(dns.Msg).SetRcode(query, dns.RcodeServerFailure).Pack() // the question was unpacked before
	}
	return packed
}
