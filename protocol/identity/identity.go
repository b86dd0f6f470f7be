// Package identity provides the transport security of Fermata: a private
// certificate authority, certificates with a role and a name, and the checks
// that both ends of every connection make.
//
// A certificate identifies its holder by the URI fermata://ROLE/NAME, and every
// check reads only this URI. The common name repeats it for people. The DNS name
// ROLE.fermata lets a client verify a server at any address, including a unix
// socket; see Client.
//
// Invariants:
//
//  1. Both ends of a TLS connection prove a chain to the same authority, and use
//     at least TLS 1.3. The chain of a job leads through an agent (Delegate).
//  2. A call reaches its handler only if a rule allows the caller's role to call
//     the service. A method without a rule is refused (Rules).
//  3. Plain text is possible only on addresses that PlaintextAllowed accepts.
//  4. A process that has learnt of a revocation never accepts that certificate again
//     (Revocations). Only the authority's key can revoke.
package identity

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"fermata/protocol/typed"
)

// Files contains the paths of the PEM files of one identity.
type Files struct {
	Cert string // certificate
	Key  string // private key of the certificate
	CA   string // certificate of the authority that both ends trust
}

// Validate returns an error that lists every missing path.
func (f Files) Validate() error {
	var errs []error
	if f.Cert == "" {
		errs = append(errs, errors.New("cert: missing"))
	}
	if f.Key == "" {
		errs = append(errs, errors.New("key: missing"))
	}
	if f.CA == "" {
		errs = append(errs, errors.New("ca: missing"))
	}
	return errors.Join(errs...)
}

// Identity is a certificate with its key, and the authority it trusts. It follows its
// files: after a renewal, new handshakes use the new certificate without a restart.
// Existing connections stay open, even if a certificate expires.
//
// Concurrency: safe for use by several goroutines.
type Identity struct {
	peer  Peer             // holder of the certificate, also after a renewal; immutable
	files Files            // immutable
	now   func() time.Time // immutable

	mu      sync.Mutex
	held    *material // certificates and key in use, never nil; guarded by mu, but immutable itself
	looked  time.Time // when the files were last checked for changes; guarded by mu
	problem error     // why the present contents of the files are not in use; nil: they are; guarded by mu

	revoked Revocations // guarded by mu
	lists   []listFile  // guarded by mu
	open    connections
}

// material is what an Identity has read from its files.
type material struct {
	stamp stamp // identifies the contents of the files
	cert  tls.Certificate
	ca    *x509.Certificate // certificate of the authority that signed cert
	roots *x509.CertPool
}

// maxPEMBytes is the largest file that readPEM accepts, in bytes. Fermata's own
// certificates have less than 2 KiB. While an authority is replaced, a file may contain
// several.
const maxPEMBytes = 256 << 10

// Load reads an identity. It checks that the key belongs to the certificate, that
// the authority signed it, and that neither certificate has expired.
func Load(certFile, keyFile, caFile string) (*Identity, error) {
	files := Files{Cert: certFile, Key: keyFile, CA: caFile}
	if err := files.Validate(); err != nil {
		return nil, fmt.Errorf("load identity: %w", err)
	}
	return load(files, time.Now)
}

func load(files Files, now func() time.Time) (*Identity, error) {
	m, p, err := read(files, now())
	if err != nil {
		return nil, err
	}
	i := &Identity{peer: p, files: files, now: now, held: m, looked: time.Now()}
	i.FollowRevocations(files.revocations())
	return i, nil
}

// read reads the files and checks that they are valid at the time now.
func read(files Files, now time.Time) (*material, Peer, error) {
	m := &material{stamp: stampOf(files)} // taken before the files are read, to notice later changes
	certPEM, err := readPEM(files.Cert)
	if err != nil {
		return nil, Peer{}, err
	}
	keyPEM, err := readPEM(files.Key)
	if err != nil {
		return nil, Peer{}, err
	}
	caPEM, err := readPEM(files.CA)
	if err != nil {
		return nil, Peer{}, err
	}
	m.cert, err = tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, Peer{}, fmt.Errorf("load certificate %s with key %s: %w", files.Cert, files.Key, err)
	}
	if m.roots, err = Authorities(caPEM); err != nil {
		return nil, Peer{}, fmt.Errorf("load authority %s: %w", files.CA, err)
	}
	p, err := peerOfCertificate(m.cert.Leaf)
	if err != nil {
		return nil, Peer{}, fmt.Errorf("load certificate %s: %w", files.Cert, err)
	}
	if now.After(m.cert.Leaf.NotAfter) {
		return nil, Peer{}, expired(files, p, m.cert.Leaf)
	}
	signed := m.cert.Leaf // by the authority
	if p.Role == RoleJob && len(m.cert.Certificate) == 2 {
		if signed, err = x509.ParseCertificate(m.cert.Certificate[1]); err != nil {
			return nil, Peer{}, fmt.Errorf("load certificate %s: %w", files.Cert, err)
		}
	}
	chains, err := signed.Verify(x509.VerifyOptions{
		Roots:       m.roots,
		CurrentTime: now,
		KeyUsages:   []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	if err != nil {
		return nil, Peer{}, unverified(files, caPEM, now, err)
	}
	m.ca = chains[0][len(chains[0])-1]
	return m, p, nil
}

// Peer returns the holder of the certificate.
func (i *Identity) Peer() Peer { return i.peer }

// Files returns the paths that the identity was loaded from, for servers that read
// the files themselves (etcd).
func (i *Identity) Files() Files { return i.files }

// NotAfter returns when the certificate expires.
func (i *Identity) NotAfter() time.Time { return i.current().cert.Leaf.NotAfter }

// Server returns the configuration of a listener that accepts clients with the
// given roles, or with any role if none is given. A gRPC server accepts any role
// and lets Rules decide, so that a refused caller gets a reason instead of a TLS alert.
// Without roles, it is also up to the server to call CheckRevoked.
func (i *Identity) Server(accept ...Role) *tls.Config {
	accept = slices.Clone(accept)
	config := i.server(accept)
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if len(accept) == 0 && i.peer.Role == RoleCoordinator && slices.Contains(hello.SupportedProtos, jobProtocol) {
			return i.jobServer(), nil
		}
		return i.server(accept), nil
	}
	return config
}

// server returns the configuration of one connection, with the current certificates.
func (i *Identity) server(accept []Role) *tls.Config {
	m := i.current()
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{m.cert},
		ClientAuth:   tls.RequireAndVerifyClientCert,
		ClientCAs:    m.roots,
		Time:         i.now,
		// A resumed session would skip the verification of the client's chain.
		SessionTicketsDisabled: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			p, err := PeerOf(cs)
			if err != nil {
				return err
			}
			if len(accept) == 0 {
				return nil
			}
			if !slices.Contains(accept, p.Role) {
				return fmt.Errorf("%s may not connect here: want role %v", p, accept)
			}
			return i.CheckRevoked(cs.PeerCertificates...)
		},
	}
}

// Client returns the configuration of a connection to a server with the role want
// and, unless name is empty, with exactly that name. The verification ignores the
// address that was dialled: certificates are issued to roles and names, and a
// server may be reached over a unix socket, a tunnel or a new address.
func (i *Identity) Client(want Role, name string) *tls.Config {
	var protocols []string
	if i.peer.Role == RoleJob {
		protocols = []string{jobProtocol}
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: protocols,
		// Always send the certificate. By default, the library does not send one that
		// the server does not trust, and the server could not give the real reason for
		// its refusal. Report an expired certificate here, where its file is known.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			m := i.current()
			if i.now().After(m.cert.Leaf.NotAfter) {
				return nil, expired(i.files, i.peer, m.cert.Leaf)
			}
			return &m.cert, nil
		},
		ServerName: want.HostName(),
		Time:       i.now,
		// verifyServer makes all checks of the library's verification, and more. The
		// library's own would fail: gRPC clients with several addresses replace
		// ServerName by the address, and certificates do not contain addresses.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			return i.verifyServer(cs.PeerCertificates, Peer{Role: want, Name: name})
		},
	}
}

// verifyServer checks the chain, validity, key usage and host name of a server's
// certificate like the library, and then its role and name.
func (i *Identity) verifyServer(certs []*x509.Certificate, want Peer) error {
	if len(certs) == 0 {
		return errors.New("server sent no certificate")
	}
	intermediates := x509.NewCertPool()
	for _, c := range certs[1:] {
		intermediates.AddCert(c)
	}
	if _, err := certs[0].Verify(x509.VerifyOptions{
		DNSName:       want.Role.HostName(),
		Roots:         i.current().roots,
		Intermediates: intermediates,
		CurrentTime:   i.now(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}); err != nil {
		if i.now().After(certs[0].NotAfter) {
			err = fmt.Errorf("the certificate of the server (%s) expired on %s; renew it for that machine: %w", certs[0].Subject.CommonName, date(certs[0].NotAfter), err)
		}
		return &tls.CertificateVerificationError{UnverifiedCertificates: certs, Err: err}
	}
	p, err := peerOfCertificate(certs[0])
	if err != nil {
		return err
	}
	if p.Role != want.Role || want.Name != "" && p.Name != want.Name {
		return fmt.Errorf("server is %s, want %s", p, want)
	}
	return i.CheckRevoked(certs[0])
}

var errNoCertificate = errors.New("the file contains no certificate")

// Authorities returns the authorities whose certificates are in data, the contents of a PEM file.
func Authorities(data []byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(typed.PEM(data)) {
		return nil, errNoCertificate
	}
	return pool, nil
}

func readPEM(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("load identity: %w", err)
	}
	defer f.Close() // nothing was written, so no error matters
	data, err := io.ReadAll(io.LimitReader(f, maxPEMBytes+1))
	if err != nil {
		return nil, fmt.Errorf("load identity: %w", err)
	}
	if len(data) > maxPEMBytes {
		return nil, fmt.Errorf("load identity: %s is larger than %d bytes", path, maxPEMBytes)
	}
	return typed.PEM(data), nil
}
