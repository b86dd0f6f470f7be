package gateway

import (
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// lookUpHosts answers a question for addresses, or for the name of an address, from a file in the format of hosts(5).
// It skips loopback addresses, such as the one that Debian gives the node's own name: a guest would reach itself.
func lookUpHosts(path string, q dns.Question) (_ answer, found bool) {
	if q.Qtype != dns.TypeA && q.Qtype != dns.TypeAAAA && q.Qtype != dns.TypePTR {
		return answer{}, false
	}
	text, _ := os.ReadFile(path) // the node's programs do without it, too
	wanted, _ := shortName(q.Name)
	isWanted := func(name string) bool { return strings.EqualFold(strings.TrimSuffix(name, "."), wanted) }
	var records []dns.RR
	for line := range strings.Lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		address, err := netip.ParseAddr(fields[0])
		if address = address.Unmap(); err != nil || address.IsLoopback() {
			continue
		}
		if q.Qtype == dns.TypePTR {
			if reverse, _ := dns.ReverseAddr(address.String()); strings.EqualFold(reverse, q.Name) {
				return only(q, &dns.PTR{Hdr: recordHeader(q.Name, dns.TypePTR), Ptr: dns.Fqdn(fields[1])}), true
			}
		} else if slices.ContainsFunc(fields[1:], isWanted) {
			records = append(records, addressRecord(q.Name, address))
			// Guests ask for both families. If the file has what they can use, no name server may hold them up.
			found = found || address.Is4() || q.Qtype == dns.TypeAAAA
		}
	}
	return only(q, records...), found
}

func addressRecord(name string, address netip.Addr) dns.RR {
	if address.Is4() {
		return &dns.A{Hdr: recordHeader(name, dns.TypeA), A: address.AsSlice()}
	}
	return &dns.AAAA{Hdr: recordHeader(name, dns.TypeAAAA), AAAA: address.AsSlice()}
}
