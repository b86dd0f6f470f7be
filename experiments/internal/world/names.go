package world

import (
	"net"
	"slices"

	"github.com/miekg/dns"
)

// nameServer is the address at which systemd-resolved listens, too.
const nameServer = "127.0.0.53"

// serveNames answers in the calling thread's namespace that names are the mirror's. Such answers fit into a datagram.
func (w *World) serveNames(names []string) error {
	socket, err := net.ListenPacket("udp4", nameServer+":53")
	if err != nil {
		return err
	}
	w.closers = append(w.closers, socket.Close)
	w.serving.Go(func() {
		for buf := make([]byte, dns.MaxMsgSize); ; {
			n, from, err := socket.ReadFrom(buf)
			if err != nil {
				return
			}
			query := new(dns.Msg)
			if query.Unpack(buf[:n]) != nil || len(query.Question) != 1 {
				continue
			}
			if packed, err := reply(query, names).Pack(); err == nil {
				_, _ = socket.WriteTo(packed, from) // the client asks again
			}
		}
	})
	return nil
}

func reply(query *dns.Msg, names []string) *dns.Msg {
	q, m := query.Question[0], new(dns.Msg).SetReply(query)
	m.RecursionAvailable = true
	asked := func(name string) bool { return dns.CanonicalName(name) == dns.CanonicalName(q.Name) }
	if !slices.ContainsFunc(names, asked) {
		m.Rcode = dns.RcodeNameError
	} else if q.Qtype == dns.TypeA {
		header := dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}
		m.Answer = []dns.RR{&dns.A{Hdr: header, A: net.ParseIP(Mirror)}}
	}
	return m
}
