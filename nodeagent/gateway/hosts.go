package gateway

import (
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
)

// settleTime is the age from which a file's time stamp tells it from the next version. Some file systems count seconds.
const settleTime = 2 * time.Second

// hostsFile is a file in the format of hosts(5), which is read again when it has changed.
//
// Concurrency: safe for use by several goroutines.
type hostsFile struct {
	path string // immutable
	kept atomic.Pointer[hostsTable]
}

// hostsTable is one version of a hostsFile. It lacks loopback addresses, such as the one that Debian gives the node's
// own name: a guest would reach itself.
type hostsTable struct {
	version   fs.FileInfo
	addresses map[string][]netip.Addr // by name, in lower case and without a last dot
	names     map[string]string       // the first of each address, by the name of its reverse look-up
}

// lookUp answers a question for addresses, or for the name of an address.
func (f *hostsFile) lookUp(q dns.Question) (_ answer, found bool) {
	switch q.Qtype {
	case dns.TypePTR:
		if name, found := f.table().names[strings.ToLower(q.Name)]; found {
			return only(q, &dns.PTR{Hdr: recordHeader(q.Name, dns.TypePTR), Ptr: dns.Fqdn(name)}), true
		}
	case dns.TypeA, dns.TypeAAAA:
		wanted, _ := shortName(strings.ToLower(q.Name))
		var records []dns.RR
		for _, address := range f.table().addresses[wanted] {
			records = append(records, addressRecord(q.Name, address))
			// Guests ask for both families. If the file has what they can use, no name server may hold them up.
			found = found || address.Is4() || q.Qtype == dns.TypeAAAA
		}
		return only(q, records...), found
	}
	return answer{}, false
}

// table is empty if the file cannot be read. The node's programs do without it, too.
func (f *hostsFile) table() *hostsTable {
	version, err := os.Stat(f.path)
	if err != nil {
		return &hostsTable{}
	}
	if t := f.kept.Load(); t != nil && os.SameFile(t.version, version) && t.version.Size() == version.Size() &&
		t.version.ModTime().Equal(version.ModTime()) {
		return t
	}
	settled := time.Since(version.ModTime()).Abs() > settleTime
	text, err := os.ReadFile(f.path)
	t := parseHosts(string(text))
	if t.version = version; err == nil && settled {
		f.kept.Store(t)
	}
	return t
}

func parseHosts(text string) *hostsTable {
	t := &hostsTable{addresses: map[string][]netip.Addr{}, names: map[string]string{}}
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		address, err := netip.ParseAddr(fields[0])
		if address = address.Unmap(); err != nil || address.IsLoopback() {
			continue
		}
		if reverse, err := dns.ReverseAddr(address.String()); err == nil && t.names[reverse] == "" {
			t.names[reverse] = fields[1]
		}
		for _, name := range fields[1:] {
			if name = strings.ToLower(strings.TrimSuffix(name, ".")); !slices.Contains(t.addresses[name], address) {
				t.addresses[name] = append(t.addresses[name], address)
			}
		}
	}
	return t
}

func addressRecord(name string, address netip.Addr) dns.RR {
	if address.Is4() {
		return &dns.A{Hdr: recordHeader(name, dns.TypeA), A: address.AsSlice()}
	}
	return &dns.AAAA{Hdr: recordHeader(name, dns.TypeAAAA), AAAA: address.AsSlice()}
}
