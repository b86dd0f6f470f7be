package gateway

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/miekg/dns"
)

const siteZone = `
site.example.             60 SOA   ns.site.example. john\.doe.site.example. 1 2 3 4 5
files.site.example.       60 A     192.0.2.53
files.site.example.       60 AAAA  2001:db8::53
files.site.example.       60 TXT   "hello"
files.site.example.       60 MX    1 files.site.example.
files.site.example.       60 TYPE65280 \# 2 abcd
files.lab.example.        60 HINFO "only" "this"
db.east.site.example.     60 A     192.0.2.54
both.lab.example.         60 A     192.0.2.55
both.site.example.        60 A     192.0.2.56
g1.site.example.          60 A     192.0.2.57
old.site.example.         60 A     192.0.2.58
example.                  60 NS    ns.site.example.
_ldap._tcp.site.example.  60 SRV   0 0 389 files.site.example.
53.2.0.192.in-addr.arpa.  60 PTR   files.site.example.
`

// poolSize addresses of pool.site.example do not fit into a datagram.
const poolSize = 100

// nameServer serves siteZone on a port of 127.0.0.1. It fails for broken.site.example, never answers for
// silent.site.example, and does not know EDNS for old.site.example.
type nameServer struct {
	port    string
	records []dns.RR

	mu    sync.Mutex
	asked []string // guarded by mu
}

func newNameServer(t *testing.T) *nameServer {
	t.Helper()
	s, zone := &nameServer{}, siteZone
	for i := range poolSize {
		zone += fmt.Sprintf("pool.site.example. 60 A 198.51.100.%d\n", i)
	}
	parser := dns.NewZoneParser(strings.NewReader(zone), "", "")
	for record, ok := parser.Next(); ok; record, ok = parser.Next() {
		s.records = append(s.records, record)
	}
	must(t, parser.Err())
	var streams net.Listener
	var datagrams net.PacketConn
	for datagrams == nil {
		var err error
		streams, err = net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		if datagrams, err = net.ListenPacket("udp", streams.Addr().String()); errors.Is(err, syscall.EADDRINUSE) {
			err = streams.Close()
		}
		must(t, err)
	}
	s.port = fmt.Sprint(streams.Addr().(*net.TCPAddr).Port)
	for _, server := range []*dns.Server{{Listener: streams}, {PacketConn: datagrams}} {
		started, ended := make(chan struct{}), make(chan error, 1)
		server.Handler, server.NotifyStartedFunc = s, func() { close(started) }
		server.MsgAcceptFunc = func(dns.Header) dns.MsgAcceptAction { return dns.MsgAccept }
		go func() { ended <- server.ActivateAndServe() }()
		<-started
		t.Cleanup(func() { must(t, errors.Join(server.Shutdown(), <-ended)) })
	}
	return s
}

func (s *nameServer) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	q, reply := query.Question[0], new(dns.Msg).SetRcode(query, dns.RcodeNameError)
	s.mu.Lock()
	s.asked = append(s.asked, q.Name)
	s.mu.Unlock()
	for _, record := range s.records {
		if h := record.Header(); strings.EqualFold(h.Name, q.Name) {
			if reply.Rcode = dns.RcodeSuccess; h.Rrtype == q.Qtype {
				reply.Answer = append(reply.Answer, dns.Copy(record))
			}
		}
	}
	switch {
	case q.Name == "silent.site.example.":
		return
	case q.Name == "broken.site.example.":
		reply.Rcode = dns.RcodeServerFailure
	case q.Name == "old.site.example." && query.IsEdns0() != nil:
		reply.Rcode, reply.Question, reply.Answer = dns.RcodeFormatError, nil, nil
	case reply.Answer == nil:
		reply.Ns = []dns.RR{dns.Copy(s.records[0])}
	}
	if w.LocalAddr().Network() == "udp" {
		reply.Truncate(maxDNSDatagram)
	}
	_ = w.WriteMsg(reply) // the gateway notices
}

func (s *nameServer) questions() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.asked)
}
