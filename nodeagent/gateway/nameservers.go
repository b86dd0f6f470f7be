package gateway

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// serverPatience is how long a name server may be silent before the next is asked, too. Three fit into lookupBudget.
const serverPatience = time.Second

// askServers asks the question of a guest's query about name, and returns the first answer that says what exists.
// Without one, it returns a failure, when all servers have failed or ctx ends.
func askServers(ctx context.Context, servers []string, query *dns.Msg, name string) answer {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers, last := make(chan answer, len(servers)), answer{code: dns.RcodeServerFailure}
	for asked, failed := 0, 0; failed < len(servers); {
		var silent <-chan time.Time
		if asked < len(servers) {
			server := servers[asked]
			asking.Go(func() { answers <- askServer(ctx, server, query, name) })
			asked, silent = asked+1, time.After(serverPatience)
		}
		select {
		case <-silent:
		case last = <-answers:
			if last.code == dns.RcodeSuccess || last.code == dns.RcodeNameError {
				return last
			}
			failed++
		}
	}
	return last
}

// askServer sends a message of its own making, so nothing of the guest's but a question and its flags leaves the node.
func askServer(ctx context.Context, server string, query *dns.Msg, name string) answer {
	q, options := query.Question[0], query.IsEdns0()
	m := new(dns.Msg).SetQuestion(name, q.Qtype)
	m.CheckingDisabled, m.AuthenticatedData = query.CheckingDisabled, query.AuthenticatedData
	m.SetEdns0(maxDNSDatagram, options != nil && options.Do())
	reply, err := exchange(ctx, "udp", server, m)
	if err == nil && reply.Rcode == dns.RcodeFormatError { // it may not know EDNS (RFC 6891, section 7)
		m.Extra = nil
		reply, err = exchange(ctx, "udp", server, m)
	}
	if reply != nil && reply.Truncated { // with an error if it ends within a record
		reply, err = exchange(ctx, "tcp", server, m)
	}
	switch {
	case err == nil && reply.Rcode == dns.RcodeRefused:
		return answer{code: dns.RcodeRefused}
	case err != nil || reply.Rcode != dns.RcodeSuccess && reply.Rcode != dns.RcodeNameError,
		!reply.Response || reply.Truncated || len(reply.Question) != 1,
		reply.Question[0].Qtype != q.Qtype || !strings.EqualFold(reply.Question[0].Name, name):
		return answer{code: dns.RcodeServerFailure}
	}
	return answer{
		code: reply.Rcode, records: reply.Answer, authority: reply.Ns, authentic: reply.AuthenticatedData,
		extra: slices.DeleteFunc(reply.Extra, func(r dns.RR) bool { return r.Header().Rrtype == dns.TypeOPT }),
	}
}

func exchange(ctx context.Context, network, server string, m *dns.Msg) (*dns.Msg, error) {
	client := dns.Client{Net: network, Timeout: lookupBudget}
	conn, err := client.DialContext(ctx, server)
	if err != nil {
		return nil, err
	}
	end := func() { _ = conn.Close() } // the reply has come, or is no longer wanted
	defer end()
	defer context.AfterFunc(ctx, end)() // the library obeys only the deadline of ctx
	reply, _, err := client.ExchangeWithConnContext(ctx, m, conn)
	return reply, err
}
