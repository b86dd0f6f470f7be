package setup

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"strings"

	"fermata/cmd/internal/app"
	"fermata/protocol/identity"
)

// coordinatorCert is the certificate that browsers see.
const coordinatorCert = "coordinator.crt"

// certifiable returns a host as a certificate holds it, or an error if it cannot.
func certifiable(host string) (string, error) {
	host, err := parseHost("--host", host)
	if err != nil {
		return "", err
	}
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	request := identity.Request{Role: identity.RoleCoordinator, Name: "any", Hosts: []string{host}}
	if err := request.Validate(); err != nil {
		return "", app.Usage(err)
	}
	return host, nil
}

// checkHosts checks the values of --host.
func checkHosts(hosts []string) error {
	for _, host := range hosts {
		if _, err := certifiable(host); err != nil {
			return err
		}
	}
	return nil
}

// webHosts returns the hosts under which browsers may ask for the page of the coordinator at address: its names and
// addresses, and loopback for tunnels. It leaves out a name that cannot be a host.
func (n network) webHosts(ctx context.Context, address string, names ...string) (hosts []string) {
	all := append([]string{address}, names...)
	if !isIP(address) {
		for _, ip := range n.lookup(ctx, address) {
			all = append(all, ip.String())
		}
	}
	for _, name := range append(all, "localhost", "127.0.0.1", "::1") {
		if host, err := certifiable(name); err == nil && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// hostsIn returns the hosts of a certificate, or none if it cannot be read.
func hostsIn(certificate []byte) []string {
	block, _ := pem.Decode(certificate)
	if block == nil {
		return nil
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil
	}
	return identity.HostsOf(cert)
}

// lacking returns those of hosts for which a certificate is not valid.
func lacking(certificate []byte, hosts []string) (lacks []string) {
	has := hostsIn(certificate)
	for _, name := range hosts {
		if host, err := certifiable(name); err == nil && !slices.Contains(has, host) {
			lacks = append(lacks, host)
		}
	}
	return lacks
}
