package daemon

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"

	"fermata/cmd/internal/config"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// web checks web.listen, if it is set.
func (c *checks) web(ctx context.Context, f config.Coordinator, id *identity.Identity, port portCheck) {
	if f.Web.Listen != "" {
		url, err := pageURL(ctx, f, id)
		c.add("web", url, cmp.Or(port(ctx, f.Web.Listen, "coordinator"), err))
	}
}

// pageURL returns an address at which browsers get the page from web.listen, or else a warning. The page is served
// only under the hosts of the certificate. If id is nil or web.listen is wrong, which other checks report, it returns
// web.listen.
func pageURL(ctx context.Context, f config.Coordinator, id *identity.Identity) (string, error) {
	own, err := resolve(ctx, f.Web.Listen)
	if id == nil || err != nil {
		return f.Web.Listen, nil
	}
	listen, port, _ := net.SplitHostPort(f.Web.Listen) // it was resolved
	advertised, _, _ := net.SplitHostPort(f.Advertise) // it may be missing
	leaf := id.Leaf()
	certified := slices.DeleteFunc(slices.Clone(leaf.DNSNames),
		func(name string) bool { return name == identity.RoleCoordinator.HostName() })
	for _, ip := range leaf.IPAddresses {
		certified = append(certified, ip.String())
	}
	for _, host := range append([]string{listen, advertised}, certified...) {
		at := net.JoinHostPort(host, port)
		if leaf.VerifyHostname(host) == nil && leadsTo(ctx, at, own) {
			return "https://" + at + "/", nil
		}
	}
	if own.Addr().IsUnspecified() {
		listen = "HOST"
	}
	issue := text.Command("fermata", "certs", "issue", "--role", "coordinator", "--name", id.Peer().Name,
		"--host", strings.Join(append(certified, listen), ","),
		"--out", strings.TrimSuffix(string(f.Certificate), ".crt"), "--replace")
	remedy := "add the host that browsers use: " + issue + "; for a standby, use fermata init bundle --standby --host"
	return f.Web.Listen, warning{problem(remedy,
		"%s has no host that leads to %s, so the page refuses browsers there", f.Certificate, f.Web.Listen)}
}

// leadsTo reports whether connections to host:port arrive at a listener of this machine.
func leadsTo(ctx context.Context, hostPort string, listener netip.AddrPort) bool {
	at, err := resolve(ctx, hostPort)
	switch {
	case err != nil:
		return false
	case listener.Addr().IsUnspecified():
		return isLocal(at.Addr())
	}
	// A machine may resolve its own name to loopback, and others to its real address.
	return at == listener || at.Addr().IsLoopback() && isName(hostPort) && !listener.Addr().IsLoopback()
}
