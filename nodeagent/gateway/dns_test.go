package gateway

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/nodeagent/internal/gatewayctl"
	"fermata/protocol/subnet"
	"fermata/protocol/wait/waittest"
)

func newNATRig(t *testing.T) *rig {
	return newRig(t, Config{Network: network("10.77.0.0/16", true, "g1", "g2")}, nil)
}

// dialDNS connects the guest to the gateway's name server.
func (r *rig) dialDNS(transport string) *dns.Conn {
	r.t.Helper()
	r.reported() // by now, the gateway listens
	var conn net.Conn
	var err error
	if server := fullAddress(r.address, dnsPort); transport == "tcp" {
		conn, err = gonet.DialContextTCP(r.t.Context(), r.guest.Load().Stack, server, ipv4.ProtocolNumber)
	} else {
		conn, err = gonet.DialUDP(r.guest.Load().Stack, nil, &server, ipv4.ProtocolNumber)
	}
	must(r.t, err)
	return &dns.Conn{Conn: limited(r.t, conn), UDPSize: dns.MaxMsgSize}
}

// reported returns the counts of the guest's card.
func (r *rig) reported() gatewayctl.Refusals {
	r.t.Helper()
	report, err := gatewayctl.Ask(r.t.Context(), r.control())
	must(r.t, err)
	return report.Refusals[r.cfg.Network.Hosts[0].Address]
}

// question reads text such as "example.org A".
func question(text string) *dns.Msg {
	name, kind, _ := strings.Cut(text, " ")
	number, known := dns.StringToType[kind]
	if !known {
		_, _ = fmt.Sscan(kind, &number) // the answer shows a mistake
	}
	return new(dns.Msg).SetQuestion(dns.Fqdn(name), number)
}

func ask(t *testing.T, conn *dns.Conn, query *dns.Msg) *dns.Msg {
	t.Helper()
	must(t, conn.WriteMsg(query))
	reply, err := conn.ReadMsg()
	must(t, err)
	if reply.Id != query.Id || len(query.Question) > 0 && reply.Question[0] != query.Question[0] {
		t.Fatalf("the reply to\n%v\nis\n%v", query, reply)
	}
	return reply
}

// summary returns the data of a reply's records, or else its code. They must lead on from the question.
func summary(reply *dns.Msg) string {
	if len(reply.Answer) == 0 {
		return dns.RcodeToString[reply.Rcode]
	}
	var data []string
	name := reply.Question[0].Name
	for _, record := range reply.Answer {
		if !strings.EqualFold(record.Header().Name, name) {
			return "a record of " + record.Header().Name
		}
		if alias, is := record.(*dns.CNAME); is {
			name = alias.Target
		}
		fields := strings.Split(record.String(), "\t")
		data = append(data, fields[len(fields)-1])
	}
	return strings.Join(data, ", ")
}

// wantAnswers asks each question over both transports.
func (r *rig) wantAnswers(wanted map[string]string) {
	r.t.Helper()
	for _, transport := range []string{"udp", "tcp"} {
		conn := r.dialDNS(transport)
		for text, want := range wanted {
			if got := summary(ask(r.t, conn, question(text))); got != want {
				r.t.Errorf("%s over %s: %s, want %s", text, transport, got, want)
			}
		}
	}
}

func (r *rig) wantNothingHasLeft() {
	r.t.Helper()
	if asked := r.server.questions(); len(asked) > 0 {
		r.t.Errorf("the node's name server was asked for %q", asked)
	}
}

func TestDNS_GivesTheAnswersOfTheNode(t *testing.T) {
	r := newNATRig(t)
	r.wantAnswers(map[string]string{
		"files.site.example A":        "192.0.2.53",
		"FILES.site.example AAAA":     "2001:db8::53",
		"files.site.example TXT":      `"hello"`,
		"files.site.example MX":       "1 files.site.example.",
		"files.site.example 65280":    `\# 2 abcd`,
		"_ldap._tcp.site.example SRV": "0 0 389 files.site.example.",
		"53.2.0.192.in-addr.arpa PTR": "files.site.example.",
		"old.site.example A":          "192.0.2.58",
		"files.site.example SRV":      "NOERROR",
		"absent.site.example A":       "NXDOMAIN",
		"broken.site.example A":       "SERVFAIL",
	})
	// A resolver needs this record to cache a denial.
	if reply := ask(t, r.dialDNS("udp"), question("absent.site.example A")); len(reply.Ns) != 1 ||
		reply.Ns[0].String() != r.server.records[0].String() {
		t.Errorf("a denial has the authority %v, want the zone's SOA", reply.Ns)
	}
}

func TestDNS_SearchesAsTheNodeDoes(t *testing.T) {
	r := newNATRig(t)
	r.wantAnswers(map[string]string{
		"files A":                      "files.site.example., 192.0.2.53",
		"files.Fermata.internal A":     "files.site.example., 192.0.2.53",
		"db.east.fermata.internal A":   "db.east.site.example., 192.0.2.54",
		"both A":                       "both.lab.example., 192.0.2.55",
		"example NS":                   "ns.site.example.",
		"files SRV":                    "NOERROR",
		"absent.fermata.internal A":    "NXDOMAIN",
		"broken.fermata.internal A":    "SERVFAIL",
		strings.Repeat("x", 63) + " A": "NXDOMAIN",
	})
	if asked := strings.Join(r.server.questions(), " "); strings.Contains(strings.ToLower(asked), subnet.Domain) {
		t.Errorf("the guests' domain has left the node: %s", asked)
	}
	r.nodeHas("nameserver 127.0.0.1\nsearch . site.example.\n", "")
	r.wantAnswers(map[string]string{"both A": "both.site.example., 192.0.2.56"})
}

func TestDNS_PrefersTheHostsFileOfTheNode(t *testing.T) {
	r := newNATRig(t)
	r.nodeHas("nameserver 127.0.0.1\nsearch site.example\n",
		"127.0.1.1 both\n192.0.2.7 head.site.example Head # files\n192.0.2.8 head\n2001:db8::9 files.site.example\n")
	r.wantAnswers(map[string]string{
		"head.site.example A":        "192.0.2.7",
		"head.fermata.internal A":    "192.0.2.7, 192.0.2.8",
		"head AAAA":                  "NOERROR",
		"7.2.0.192.in-addr.arpa PTR": "head.site.example.",
		"files.site.example AAAA":    "2001:db8::9",
		"files.site.example A":       "192.0.2.53",
		"files A":                    "files.site.example., 192.0.2.53",
		"both A":                     "both.site.example., 192.0.2.56",
	})
}

func TestDNS_SaysWhenAnAnswerIsCut(t *testing.T) {
	r := newNATRig(t)
	fitted := 0
	for _, room := range []uint16{dns.MinMsgSize, maxDNSDatagram} {
		query := question("pool.site.example A")
		if room > dns.MinMsgSize {
			query.SetEdns0(dns.MaxMsgSize, false)
		}
		reply := ask(t, r.dialDNS("udp"), query)
		reply.Compress = true
		if !reply.Truncated || reply.Len() > int(room) || len(reply.Answer) <= fitted {
			t.Errorf("for %d bytes: %d addresses in %d, cut: %t", room, len(reply.Answer), reply.Len(), reply.Truncated)
		}
		fitted = len(reply.Answer)
	}
	if reply := ask(t, r.dialDNS("tcp"), question("pool A")); reply.Truncated || len(reply.Answer) != 1+poolSize {
		t.Errorf("over TCP: %d records, cut: %t; want the alias and all addresses", len(reply.Answer), reply.Truncated)
	}
}

func TestDNS_GoesOnToTheNextServer(t *testing.T) {
	r := newNATRig(t)
	silent, err := net.ListenPacket("udp", "127.0.0.2:"+r.server.port)
	must(t, err)
	r.nodeHas("nameserver nonsense\nnameserver 127.0.0.2\nnameserver 127.0.0.1\n", "")
	if got := summary(ask(t, r.dialDNS("udp"), question("files.site.example A"))); got != "192.0.2.53" {
		t.Errorf("after a silent server: %s", got)
	}
	must(t, silent.Close())
	r.wantAnswers(map[string]string{"files.site.example A": "192.0.2.53"})
}

func TestDNS_PassesOnOnlyQuestions(t *testing.T) {
	r := newNATRig(t)
	version := question("files.site.example A").SetEdns0(dns.MinMsgSize, false)
	version.IsEdns0().SetVersion(1)
	chaos := question("version.bind TXT")
	chaos.Question[0].Qclass = dns.ClassCHAOS
	for _, transport := range []string{"udp", "tcp"} {
		conn := r.dialDNS(transport)
		for query, want := range map[*dns.Msg]int{
			new(dns.Msg).SetUpdate("site.example."):            dns.RcodeRefused,
			new(dns.Msg).SetNotify("site.example."):            dns.RcodeRefused,
			new(dns.Msg).SetAxfr("site.example."):              dns.RcodeRefused,
			new(dns.Msg).SetIxfr("site.example.", 1, ".", "."): dns.RcodeRefused,
			question("site.example TKEY"):                      dns.RcodeRefused,
			chaos:                                              dns.RcodeRefused,
			version:                                            dns.RcodeBadVers,
			new(dns.Msg):                                       dns.RcodeFormatError,
		} {
			if got := ask(t, conn, query).Rcode; got != want {
				t.Errorf("over %s: code %d, want %d, for\n%v", transport, got, want, query)
			}
		}
	}
	r.wantNothingHasLeft()
}

func TestDNS_KeepsTheClusterToItself(t *testing.T) {
	r := newNATRig(t)
	r.wantAnswers(map[string]string{
		"g1 A":                        "10.77.0.10",
		"G2.fermata.internal ANY":     "10.77.0.11",
		"g1.fermata.internal AAAA":    "NOERROR",
		"fermata.internal SOA":        "NOERROR",
		"11.0.77.10.in-addr.arpa PTR": "g2.fermata.internal.",
		"1.0.77.10.in-addr.arpa PTR":  "NXDOMAIN",
	})
	r.wantNothingHasLeft()
}

func TestDNS_LetsNothingOutWithoutNAT(t *testing.T) {
	r := newClosedRig(t, nil)
	r.nodeHas("nameserver 127.0.0.1\nsearch site.example\n", "192.0.2.7 head\n")
	r.wantAnswers(map[string]string{
		"files.site.example A":        "REFUSED",
		"files A":                     "NXDOMAIN",
		"head.fermata.internal A":     "NXDOMAIN",
		"53.2.0.192.in-addr.arpa PTR": "NXDOMAIN",
	})
	r.wantNothingHasLeft()
}

func TestDNS_KnowsAllNetworksOfTheAsker(t *testing.T) {
	r := newRig(t, Config{Network: network("10.77.0.0/16", false, "head", "g2"), Others: []subnet.Network{
		network("10.78.0.0/16", false, "head", "store", "g2"), network("10.79.0.0/16", true, "g2", "hidden"),
	}}, nil)
	r.wantAnswers(map[string]string{
		"store A":                     "10.78.0.11",
		"store.fermata.internal A":    "10.78.0.11",
		"11.0.78.10.in-addr.arpa PTR": "store.fermata.internal.",
		"g2 A":                        "10.77.0.11",
		"hidden A":                    "NXDOMAIN",
		"11.0.79.10.in-addr.arpa PTR": "NXDOMAIN",
	})
}

// After a denial, the guest would not ask the gateway that has NAT.
func TestDNS_LeavesTheOutsideToTheNetworkWithNAT(t *testing.T) {
	r := newRig(t, Config{
		Network: network("10.77.0.0/16", false, "head"), Others: []subnet.Network{network("10.78.0.0/16", true, "head")},
	}, nil)
	r.wantAnswers(map[string]string{"files.fermata.internal A": "REFUSED", "53.2.0.192.in-addr.arpa PTR": "REFUSED"})
	r.wantNothingHasLeft()
}

func TestDNS_CountsWhatExceedsTheShareOfACard(t *testing.T) {
	r := newNATRig(t)
	for range maxDNSStreams {
		ask(t, r.dialDNS("tcp"), question("g1 A"))
	}
	if _, err := r.dialDNS("tcp").ReadMsg(); err == nil || r.reported().DNSLimit != 1 {
		t.Errorf("one connection too many: %v, and %+v", err, r.reported())
	}
	conn := r.dialDNS("udp")
	waittest.Until(t, patience, "a question to be refused", func() bool {
		for range maxLookups / 4 {
			must(t, conn.WriteMsg(question("silent.site.example A")))
		}
		return r.reported().DNSLimit > 1
	})
	if got := summary(ask(t, r.dialDNS("udp"), question("g2 A"))); got != "10.77.0.11" {
		t.Errorf("a guest's name meanwhile: %s", got)
	}
}

func TestDNS_AsksConfigResolve(t *testing.T) {
	resolve := func(_ context.Context, name string) ([]netip.Addr, error) {
		if name == "example.org." {
			return []netip.Addr{netip.MustParseAddr("::ffff:192.0.2.2"), netip.MustParseAddr("2001:db8::2")}, nil
		}
		return nil, &net.DNSError{IsNotFound: name == "absent.example.org."}
	}
	newRig(t, Config{Network: network("10.77.0.0/16", true, "g1"), Resolve: resolve}, nil).wantAnswers(map[string]string{
		"example.org A": "192.0.2.2", "example.org MX": "NOERROR", "absent.example.org A": "NXDOMAIN",
		"broken.example.org A": "SERVFAIL", "g2.fermata.internal A": "NXDOMAIN",
	})
}
