package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// Role determines what the holder of a certificate may do. The zero value is not a role.
type Role string

// The roles.
const (
	RoleOperator    Role = "operator"    // a person or a script: commands the coordinator
	RoleCoordinator Role = "coordinator" // serves operators and agents, commands agents
	RoleAgent       Role = "agent"       // serves one node; its name is the node's
	RoleJob         Role = "job"         // a batch job: commands its own cluster; see Delegate
	Viewer          Role = "viewer"      // a person: reads state, but no secrets
	RoleMetrics     Role = "metrics"     // Prometheus or a probe: reads metrics and health, and makes no call
)

// valid reports whether r is one of the roles.
func (r Role) valid() bool {
	switch r {
	case RoleOperator, RoleCoordinator, RoleAgent, RoleJob, Viewer, RoleMetrics:
		return true
	default:
		return false
	}
}

// isServer reports whether holders of the role accept connections.
func (r Role) isServer() bool { return r == RoleCoordinator || r == RoleAgent }

// domain is the DNS domain of the host names that stand for roles. It is reserved:
// Issue refuses hosts in it.
const domain = "fermata"

// HostName returns the DNS name in every server certificate of the role. It is for
// servers and clients that verify only host names (etcd).
func (r Role) HostName() string { return string(r) + "." + domain }

// scheme is the scheme of the URI with the role and the name.
const scheme = "fermata"

// Peer identifies the holder of a certificate.
type Peer struct {
	Role Role
	Name string // an agent has the name of its node
	Node string // whose agent has issued the certificate of a job; only PeerOf sets it
}

// String returns the role and the name, such as "agent n1".
func (p Peer) String() string {
	if p.Name == "" {
		return string(p.Role)
	}
	return string(p.Role) + " " + p.Name
}

func (p Peer) uri() *url.URL {
	return &url.URL{Scheme: scheme, Host: string(p.Role), Path: "/" + p.Name}
}

// nameForm matches valid names. Names appear in host names, file names and keys, so they
// contain no character that would have to be escaped there.
var nameForm = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$`)

// Validate returns an error that lists every problem of the role and the name.
func (p Peer) Validate() error {
	var errs []error
	if !p.Role.valid() {
		errs = append(errs, fmt.Errorf("role %q: want %s, %s, %s, %s or %s", p.Role, RoleMetrics, Viewer, RoleOperator, RoleCoordinator, RoleAgent))
	}
	if !nameForm.MatchString(p.Name) {
		errs = append(errs, fmt.Errorf("name %q: want 1 to 63 letters, digits, dots, dashes or underscores, with a letter or digit at both ends", p.Name))
	}
	return errors.Join(errs...)
}

// ErrPlaintext means that a connection is not encrypted, so the peer has not proven
// its identity.
var ErrPlaintext = errors.New("connection carries no certificate")

// PeerOf returns the client at the other end of a server's connection. It reads only
// certificates that were verified in the handshake. A client does not need it,
// because the configuration from Client has checked the server.
func PeerOf(cs tls.ConnectionState) (Peer, error) {
	if len(cs.VerifiedChains) == 0 && cs.HandshakeComplete && len(cs.PeerCertificates) == 2 {
		return jobOf(cs.PeerCertificates) // only jobServer completes such a handshake
	}
	if len(cs.PeerCertificates) == 0 || len(cs.VerifiedChains) == 0 {
		return Peer{}, errors.New("peer has no verified certificate")
	}
	return peerOfCertificate(cs.PeerCertificates[0])
}

func peerOfCertificate(cert *x509.Certificate) (Peer, error) {
	var p Peer
	for _, u := range cert.URIs {
		if u.Scheme != scheme {
			continue
		}
		if p != (Peer{}) {
			return Peer{}, fmt.Errorf("certificate of %q names more than one identity", cert.Subject.CommonName)
		}
		p = Peer{Role: Role(u.Host), Name: strings.TrimPrefix(u.Path, "/")}
		if err := p.Validate(); err != nil {
			return Peer{}, fmt.Errorf("certificate of %q: %w", cert.Subject.CommonName, err)
		}
	}
	if p == (Peer{}) {
		return Peer{}, fmt.Errorf("certificate of %q was not issued by Fermata: it contains no %s:// name", cert.Subject.CommonName, scheme)
	}
	return p, nil
}

// PeerFromContext returns the caller of the gRPC call to which ctx belongs. It returns
// ErrPlaintext if the connection is not encrypted.
func PeerFromContext(ctx context.Context) (Peer, error) {
	gp, ok := peer.FromContext(ctx)
	if !ok {
		return Peer{}, errors.New("context does not belong to a gRPC call")
	}
	info, ok := gp.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return Peer{}, ErrPlaintext
	}
	return PeerOf(info.State)
}
