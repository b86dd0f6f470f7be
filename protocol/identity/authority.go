package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Names of the authority's files in its directory.
const (
	CACertFile = "ca.crt" // public: every machine gets a copy
	CAKeyFile  = "ca.key" // secret: needed only to issue and renew certificates
)

// CAKeyDir is a subdirectory of the authority's directory. It may hold CAKeyFile, so that the
// directory itself can be open to all users.
const CAKeyDir = "authority"

const (
	defaultCAValidity   = 10 * 365 * 24 * time.Hour
	defaultLeafValidity = 365 * 24 * time.Hour

	// backdate is how far the validity of a certificate begins in the past, so that
	// machines whose clocks are behind the issuer's accept it at once.
	backdate = 5 * time.Minute
)

// CreateCA creates an authority in dir, and dir itself if necessary. If validity is
// zero, the authority is valid for ten years. CreateCA never replaces an existing
// authority, because that would invalidate every certificate in use.
func CreateCA(dir string, validity time.Duration) error {
	return createCA(dir, validity, time.Now())
}

func createCA(dir string, validity time.Duration, now time.Time) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create authority: %w", err)
	}
	certFile, keyFile := filepath.Join(dir, CACertFile), filepath.Join(dir, CAKeyFile)
	if err := refuseExisting(certFile, keyFile); err != nil {
		return fmt.Errorf("create authority: %w", err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return fmt.Errorf("create authority key: %w", err)
	}
	template, err := authorityTemplate(validity, now)
	if err != nil {
		return fmt.Errorf("create authority in %s: %w", dir, err)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return fmt.Errorf("sign authority certificate: %w", err)
	}
	register := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	if err := writeFile(filepath.Join(dir, IssuedFile), register, 0o600); err != nil {
		return err
	}
	return writePair(certFile, der, keyFile, key)
}

// authorityTemplate returns the template of an authority's own certificate.
func authorityTemplate(validity time.Duration, now time.Time) (*x509.Certificate, error) {
	if validity < 0 {
		return nil, fmt.Errorf("negative validity %s", validity)
	}
	if validity == 0 {
		validity = defaultCAValidity
	}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	return &x509.Certificate{
		SerialNumber: serial,
		// The serial number in the name distinguishes authorities in error messages,
		// and lets a verifier find the right one.
		Subject:               pkix.Name{Organization: []string{"Fermata"}, CommonName: fmt.Sprintf("fermata authority %x", serial.Bytes()[:4])},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(validity),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}, nil
}

// Request describes a certificate to issue.
type Request struct {
	Role Role
	Name string // name of the person, the coordinator or the node
	// Hosts are additional DNS names and IP addresses of a server, for clients that do not
	// belong to Fermata. Fermata's own clients verify the role and the name.
	Hosts []string
	// Validity is how long the certificate is valid; zero means one year. No certificate
	// outlives its authority.
	Validity time.Duration
	// Replace allows Issue to overwrite existing files, for a renewal.
	Replace bool
}

// Validate returns an error that lists every problem of the request.
func (r Request) Validate() error {
	errs := []error{Peer{Role: r.Role, Name: r.Name}.Validate()}
	if r.Role == RoleJob {
		errs = append(errs, errors.New("role job: nodes issue these certificates when a job begins"))
	}
	if len(r.Hosts) > 0 && !r.Role.isServer() {
		errs = append(errs, fmt.Errorf("hosts: role %s is not for a server, so its certificate has no hosts", r.Role))
	}
	for _, h := range r.Hosts {
		if err := checkHost(h); err != nil {
			errs = append(errs, err)
		}
	}
	if r.Validity < 0 {
		errs = append(errs, fmt.Errorf("validity: negative (%s)", r.Validity))
	}
	return errors.Join(errs...)
}

func checkHost(h string) error {
	if net.ParseIP(h) != nil {
		return nil
	}
	lower := strings.ToLower(strings.TrimSuffix(h, "."))
	switch {
	case lower == "" || strings.ContainsAny(lower, " :/@*"):
		return fmt.Errorf("host %q: neither a DNS name nor an IP address", h)
	case lower == domain || strings.HasSuffix(lower, "."+domain):
		return fmt.Errorf("host %q: names in the domain %s are reserved for roles", h, domain)
	}
	return nil
}

// Issue creates a key and a certificate that the authority in caDir signs. It writes
// them to PREFIX.key (mode 0600) and PREFIX.crt.
//
// After an error, the key may have been written without its certificate. To try again,
// set Replace or remove the key.
func Issue(caDir string, req Request, prefix string) (Files, error) {
	return issue(caDir, req, prefix, time.Now())
}

func issue(caDir string, req Request, prefix string, now time.Time) (Files, error) {
	who := Peer{Role: req.Role, Name: req.Name}
	if err := req.Validate(); err != nil {
		return Files{}, fmt.Errorf("issue certificate: %w", err)
	}
	files := Files{Cert: prefix + ".crt", Key: prefix + ".key", CA: filepath.Join(caDir, CACertFile)}
	if !req.Replace {
		if err := refuseExisting(files.Cert, files.Key); err != nil {
			return Files{}, fmt.Errorf("issue certificate for %s: %w", who, err)
		}
	}
	ca, caKey, err := loadCA(caDir)
	if err != nil {
		return Files{}, fmt.Errorf("issue certificate for %s: %w", who, err)
	}
	if now.After(ca.NotAfter) {
		return Files{}, fmt.Errorf("issue certificate for %s: %s", who, warning("authority "+files.CA, ca, now, renewAuthority))
	}
	der, key, err := sign(req, now, ca, caKey)
	if err != nil {
		return Files{}, err
	}
	enrol(caDir, der)
	if err := writePair(files.Cert, der, files.Key, key); err != nil {
		return Files{}, err
	}
	return files, nil
}

// sign creates a key, and a certificate for it that does not outlive its issuer.
func sign(req Request, now time.Time, issuer *x509.Certificate, issuerKey crypto.PrivateKey) (der []byte, key *ecdsa.PrivateKey, err error) {
	who := Peer{Role: req.Role, Name: req.Name}
	if key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
		return nil, nil, fmt.Errorf("create key for %s: %w", who, err)
	}
	template, err := leaf(req, now, issuer.NotAfter)
	if err != nil {
		return nil, nil, err
	}
	if der, err = x509.CreateCertificate(rand.Reader, template, issuer, key.Public(), issuerKey); err != nil {
		return nil, nil, fmt.Errorf("sign certificate for %s: %w", who, err)
	}
	return der, key, nil
}

// leaf returns the template of a certificate that expires at limit or earlier.
func leaf(req Request, now, limit time.Time) (*x509.Certificate, error) {
	who := Peer{Role: req.Role, Name: req.Name}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	validity := req.Validity
	if validity == 0 {
		validity = defaultLeafValidity
	}
	notAfter := now.Add(validity)
	if notAfter.After(limit) {
		notAfter = limit
	}
	t := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{Organization: []string{"Fermata"}, CommonName: who.String()},
		NotBefore:             now.Add(-backdate),
		NotAfter:              notAfter,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		// Every role is also a client: operators and agents call the coordinator,
		// which calls the agents and etcd.
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		URIs:        []*url.URL{who.uri()},
	}
	if !req.Role.isServer() {
		return t, nil
	}
	t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	t.DNSNames = []string{req.Role.HostName()}
	for _, h := range req.Hosts {
		if ip := net.ParseIP(h); ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
			continue
		}
		t.DNSNames = append(t.DNSNames, h)
	}
	return t, nil
}

// CAKeyPath returns the file with the key of the authority in dir.
func CAKeyPath(dir string) string {
	beside, below := filepath.Join(dir, CAKeyFile), filepath.Join(dir, CAKeyDir, CAKeyFile)
	if _, err := os.Lstat(beside); err != nil {
		if _, err := os.Lstat(filepath.Dir(below)); err == nil {
			return below
		}
	}
	return beside
}

func loadCA(dir string) (*x509.Certificate, *ecdsa.PrivateKey, error) {
	certPEM, err := readPEM(filepath.Join(dir, CACertFile))
	if err != nil {
		return nil, nil, err
	}
	keyPEM, err := readPEM(CAKeyPath(dir))
	if err != nil {
		return nil, nil, err
	}
	certBlock, _ := pem.Decode(certPEM)
	keyBlock, _ := pem.Decode(keyPEM)
	if certBlock == nil || keyBlock == nil {
		return nil, nil, fmt.Errorf("authority %s: certificate or key is not PEM", dir)
	}
	cert, err := x509.ParseCertificate(certBlock.Bytes)
	if err != nil {
		return nil, nil, fmt.Errorf("authority %s: %w", dir, err)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(keyBlock.Bytes)
	if err != nil {
		return nil, nil, fmt.Errorf("authority %s: %w", dir, err)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok || !key.PublicKey.Equal(cert.PublicKey) {
		return nil, nil, fmt.Errorf("authority %s: %s is not the key of %s", dir, CAKeyFile, CACertFile)
	}
	return cert, key, nil
}

// newSerial returns a random serial number of 127 bits. So many random bits make it
// unique without a register, and it is shorter than the 20 octets that RFC 5280 allows.
func newSerial() (*big.Int, error) {
	var b [16]byte
	if _, err := rand.Read(b[:]); err != nil {
		return nil, fmt.Errorf("draw serial number: %w", err)
	}
	// The first byte is between 64 and 127, so the number is positive and always has
	// the same length.
	b[0] = b[0]&0x3f | 0x40
	return new(big.Int).SetBytes(b[:]), nil
}
