package gateway

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// lookupBudget is less than the 5 s for which resolvers in guests wait.
const lookupBudget = 4 * time.Second

// resolver answers the questions of guests about the outside.
type resolver interface {
	// lookUp takes a query with one question, and at most lookupBudget.
	lookUp(ctx context.Context, query *dns.Msg) answer
}

// nodeResolver finds what a program on the node finds: first in the hosts file, and then at the name servers. Both
// files may change during a gateway's life.
type nodeResolver struct {
	hosts      *hostsFile
	resolvConf string // its path
	port       string // of the name servers
}

func (r nodeResolver) lookUp(ctx context.Context, query *dns.Msg) answer {
	ctx, cancel := context.WithTimeout(ctx, lookupBudget)
	defer cancel()
	q := query.Question[0]
	if a, found := r.hosts.lookUp(q); found {
		return a
	}
	servers, domains := r.settings()
	stem, short := shortName(q.Name)
	if !short {
		return askServers(ctx, servers, query, q.Name)
	}
	// The gateway searches, and not the guest, whose lease outlasts a move to a node with another list. As in glibc's
	// __res_context_search, a name without such records or a server's failure does not end the search.
	var names []string
	for _, domain := range domains {
		if domain = strings.Trim(domain, "."); domain != "" {
			names = append(names, stem+"."+domain+".")
		}
	}
	if dns.CountLabel(q.Name) == 1 {
		names = append(names, q.Name)
	}
	result := answer{code: dns.RcodeNameError}
	for _, name := range names {
		if _, valid := dns.IsDomainName(name); !valid { // it has become too long
			continue
		}
		a := askServers(ctx, servers, query, name)
		switch found := a.code == dns.RcodeSuccess && len(a.records) > 0; {
		case found && strings.EqualFold(name, q.Name):
			return a
		case found:
			// The alias is not to be cached, because a question for another type may end in another domain.
			alias := &dns.CNAME{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET}, Target: name}
			a.records, a.authentic = slices.Insert(a.records, 0, dns.RR(alias)), false
			return a
		case a.code != dns.RcodeNameError && result.code != dns.RcodeSuccess:
			result.code = a.code
		}
	}
	return result
}

// settings returns the node's name servers and its search list, with the defaults of resolv.conf(5).
func (r nodeResolver) settings() (servers, domains []string) {
	const maxServers = 3 // MAXNS
	conf, err := dns.ClientConfigFromFile(r.resolvConf)
	if err != nil {
		conf = new(dns.ClientConfig)
	}
	for _, server := range conf.Servers {
		if _, err := netip.ParseAddr(server); err == nil && len(servers) < maxServers {
			servers = append(servers, net.JoinHostPort(server, r.port))
		}
	}
	if servers == nil {
		servers = []string{net.JoinHostPort("127.0.0.1", r.port)}
	}
	if len(conf.Search) > 0 {
		return servers, conf.Search
	}
	node, _ := os.Hostname() // without one, there is no domain
	_, domain, _ := strings.Cut(node, ".")
	return servers, []string{domain}
}

// addressResolver is a Config.Resolve, to which each name has only IPv4 addresses.
type addressResolver func(ctx context.Context, name string) ([]netip.Addr, error)

func (resolve addressResolver) lookUp(ctx context.Context, query *dns.Msg) (a answer) {
	q := query.Question[0]
	if _, short := shortName(q.Name); short || reversedAddress(q.Name).IsValid() {
		return answer{code: dns.RcodeNameError}
	}
	if q.Qtype != dns.TypeA {
		return answer{}
	}
	ctx, cancel := context.WithTimeout(ctx, lookupBudget)
	defer cancel()
	addresses, err := resolve(ctx, q.Name)
	if failure, ok := errors.AsType[*net.DNSError](err); ok && failure.IsNotFound {
		return answer{code: dns.RcodeNameError}
	}
	if err != nil {
		return answer{code: dns.RcodeServerFailure}
	}
	for _, address := range addresses {
		a.records = append(a.records, addressRecord(q.Name, address.Unmap()))
	}
	return only(q, a.records...)
}
