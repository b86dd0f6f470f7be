package daemon

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strings"

	"fermata/cmd/internal/config"
	"fermata/protocol/identity"
	"fermata/protocol/text"
	"fermata/protocol/typed"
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
	certified := identity.HostsOf(leaf)
	for _, host := range append([]string{listen, advertised}, certified...) {
		at := net.JoinHostPort(host, port)
		if leaf.VerifyHostname(host) == nil && leadsTo(ctx, at, own) {
			return "https://" + at + "/", nil
		}
	}
	if own.Addr().IsUnspecified() {
		listen = "HOST"
	}
	remedy := "add the host that browsers use: " + reissue(f.Files(), id.Peer().Name, append(certified, listen)) +
		"; for a standby, use fermata init bundle --standby --host"
	return f.Web.Listen, warning{problem(remedy,
		"%s has no host that leads to %s from this machine, so the page may refuse browsers there",
		f.Certificate, f.Web.Listen)}
}

// reissue says how to replace a coordinator's certificate by one for these hosts, from the same authority.
func reissue(files identity.Files, name string, hosts []string) string {
	for _, path := range []*string{&files.Cert, &files.Key, &files.CA} {
		if abs, err := typed.Abs(*path); err == nil { // the reader may be in another directory
			*path = abs
		}
	}
	authority := filepath.Dir(files.CA)
	if filepath.Base(files.CA) != identity.CACertFile { // a copy, beside which another authority may be
		authority = "AUTHORITY_DIR"
	}
	issue := text.Command("fermata", "certs", "issue", "--dir", authority, "--role", "coordinator", "--name", name,
		"--host", strings.Join(hosts, ","))
	if prefix, isCrt := strings.CutSuffix(files.Cert, ".crt"); isCrt && files.Key == prefix+".key" {
		return issue + " --out " + text.Command(prefix) + " --replace"
	}
	return fmt.Sprintf("%s --out new, then replace %s with new.crt and %s with new.key",
		issue, text.Command(files.Cert), text.Command(files.Key))
}

// leadsTo reports whether this machine's connections to host:port arrive at one of its listeners.
func leadsTo(ctx context.Context, hostPort string, listener netip.AddrPort) bool {
	at, err := resolve(ctx, hostPort)
	switch {
	case err != nil:
		return false
	case listener.Addr().IsUnspecified():
		return isLocal(at.Addr())
	}
	return at == listener
}
