package identity

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/protocol/fault"
)

// RevocationsFile is the name of the list of revoked certificates, beside CACertFile.
const RevocationsFile = "ca.crl"

// ErrOtherAuthority says that a revocation list names another authority as its issuer.
var ErrOtherAuthority = errors.New("the revocation list is from another authority")

// maxListBytes bounds a list, which must fit into one request to etcd. That is enough for 7,000 entries.
const maxListBytes = 1 << 20

// Revocation names one certificate, or all that a holder has got up to some time.
type Revocation struct {
	Holder Peer
	Serial string    // in hexadecimal; empty: all certificates of Holder that were issued in the second At or earlier
	At     time.Time // with Serial, when it was revoked
}

// Revocation returns the entry that revokes c alone.
func (c Certificate) Revocation(now time.Time) Revocation {
	return Revocation{Holder: c.Peer, Serial: c.cert.SerialNumber.Text(16), At: now}
}

// Predecessors returns the entry that revokes the certificates that the holder of c has got before c.
func (c Certificate) Predecessors() Revocation {
	return Revocation{Holder: c.Peer, At: timeOfIssue(c.cert).Add(-time.Second)}
}

// IssuedBy reports whether an authority has signed c.
func (c Certificate) IssuedBy(authority Certificate) bool {
	return c.cert.CheckSignatureFrom(authority.cert) == nil
}

func timeOfIssue(cert *x509.Certificate) time.Time { return cert.NotBefore.Add(backdate) }

// Revocations is an immutable list that an authority has signed, so anybody may pass it on. A list only grows: the
// longer of two is the newer. The zero value is empty.
//
// It is encoded as a CRL (RFC 5280) in DER. Each entry has its holder as a subjectAltName. An authority may have no
// register of serial numbers, so the number 1 stands for all certificates of a holder; other programs ignore that.
type Revocations struct {
	der       []byte
	authority string // its public key
	entries   []Revocation
	serials   map[string]bool
	until     map[Peer]int64 // the last second in which the holder got a revoked certificate
}

const (
	everySerial = "1"
	uriTag      = 6 // of a GeneralName
)

var subjectAltName = asn1.ObjectIdentifier{2, 5, 29, 17}

// Bytes returns the encoded list, which the caller must not change.
func (l Revocations) Bytes() []byte { return l.der }

// Len returns the number of entries.
func (l Revocations) Len() int { return len(l.entries) }

// Entries returns the entries in the order in which they were added.
func (l Revocations) Entries() []Revocation { return slices.Clone(l.entries) }

// Check returns an error of class denied if the list revokes a certificate of a chain. So a job is refused together
// with the agent that has issued its certificate.
func (l Revocations) Check(chain ...*x509.Certificate) error {
	if l.Len() == 0 {
		return nil
	}
	for _, cert := range chain {
		p, _ := peerOfCertificate(cert) // without a holder, only the serial number can match
		if l.serials[cert.SerialNumber.Text(16)] || l.has(Revocation{Holder: p, At: timeOfIssue(cert)}) {
			return fault.New(fault.Denied, "the certificate of %s is revoked", p)
		}
	}
	return nil
}

// Revokes reports whether c is revoked.
func (l Revocations) Revokes(c Certificate) bool { return l.Check(c.cert) != nil }

func (l Revocations) has(r Revocation) bool {
	if r.Serial != "" {
		return l.serials[r.Serial]
	}
	until, listed := l.until[r.Holder]
	return listed && r.At.Unix() <= until
}

// Covers reports whether l revokes all that other does.
func (l Revocations) Covers(other Revocations) bool {
	return !slices.ContainsFunc(other.entries, func(r Revocation) bool { return !l.has(r) })
}

// add is only for a list that is being built.
func (l *Revocations) add(r Revocation) {
	if l.entries == nil {
		l.serials, l.until = map[string]bool{}, map[Peer]int64{}
	}
	if l.entries = append(l.entries, r); r.Serial != "" {
		l.serials[r.Serial] = true
	} else {
		l.until[r.Holder] = max(l.until[r.Holder], r.At.Unix())
	}
}

// SignRevocations returns a list that the authority in caDir has signed. It leaves out entries that add nothing to
// those before them.
func SignRevocations(caDir string, entries []Revocation) (Revocations, error) {
	ca, key, err := loadCA(caDir)
	if err != nil {
		return Revocations{}, err
	}
	var list Revocations
	crl := &x509.RevocationList{ThisUpdate: time.Now(), NextUpdate: ca.NotAfter}
	for _, r := range entries {
		if list.has(r) {
			continue
		}
		entry, err := r.encode()
		if err != nil {
			return Revocations{}, err
		}
		list.add(r)
		crl.RevokedCertificateEntries = append(crl.RevokedCertificateEntries, entry)
	}
	crl.Number = big.NewInt(int64(list.Len()))
	der, err := x509.CreateRevocationList(rand.Reader, crl, ca, key)
	if err != nil {
		return Revocations{}, fmt.Errorf("sign the revocation list: %w", err)
	}
	return Certificate{cert: ca}.ParseRevocations(der)
}

func (r Revocation) encode() (x509.RevocationListEntry, error) {
	if r.Serial == "" {
		r.Serial = everySerial
	}
	serial, ok := new(big.Int).SetString(r.Serial, 16)
	if !ok {
		return x509.RevocationListEntry{}, fault.New(fault.Invalid, "serial number %q: not hexadecimal", r.Serial)
	}
	holder, err := asn1.Marshal([]asn1.RawValue{
		{Class: asn1.ClassContextSpecific, Tag: uriTag, Bytes: []byte(r.Holder.uri().String())},
	})
	return x509.RevocationListEntry{
		SerialNumber: serial, RevocationTime: r.At, ExtraExtensions: []pkix.Extension{{Id: subjectAltName, Value: holder}},
	}, err
}

func decodeRevocation(e x509.RevocationListEntry) Revocation {
	r := Revocation{Serial: e.SerialNumber.Text(16), At: e.RevocationTime}
	if r.Serial == everySerial {
		r.Serial = ""
	}
	for _, x := range e.Extensions {
		var names []asn1.RawValue
		if _, err := asn1.Unmarshal(x.Value, &names); err == nil && x.Id.Equal(subjectAltName) && len(names) == 1 {
			role, name, _ := strings.Cut(strings.TrimPrefix(string(names[0].Bytes), scheme+"://"), "/")
			r.Holder = Peer{Role: Role(role), Name: name}
		}
	}
	return r
}

// ParseRevocations decodes a list, and checks that the authority c has signed it. No bytes are the empty list.
func (c Certificate) ParseRevocations(der []byte) (Revocations, error) {
	if len(der) == 0 {
		return Revocations{}, nil
	}
	if len(der) > maxListBytes {
		return Revocations{}, fault.New(fault.Invalid, "the revocation list has more than %d bytes", maxListBytes)
	}
	crl, err := x509.ParseRevocationList(der)
	if err != nil {
		return Revocations{}, fault.Wrap(fault.Invalid, err, "not a revocation list in DER")
	}
	if err := crl.CheckSignatureFrom(c.cert); err != nil {
		// Damage may change the issuer's name or the ID of its key, but hardly both.
		if !bytes.Equal(crl.RawIssuer, c.cert.RawSubject) && !bytes.Equal(crl.AuthorityKeyId, c.cert.SubjectKeyId) {
			return Revocations{}, fault.Wrap(fault.Invalid, ErrOtherAuthority, "")
		}
		return Revocations{}, fault.New(fault.Invalid, "the revocation list is damaged")
	}
	list := Revocations{der: crl.Raw, authority: string(c.cert.RawSubjectPublicKeyInfo)}
	for _, e := range crl.RevokedCertificateEntries {
		list.add(decodeRevocation(e))
	}
	return list, nil
}

// ReadRevocations is ParseRevocations for a file. A missing file is the empty list.
func (c Certificate) ReadRevocations(path string) (Revocations, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Revocations{}, nil
	}
	if err != nil {
		return Revocations{}, err
	}
	der, err := io.ReadAll(io.LimitReader(f, maxListBytes+1))
	if err := errors.Join(err, f.Close()); err != nil {
		return Revocations{}, err
	}
	list, err := c.ParseRevocations(der)
	return list, fault.Wrap(fault.Invalid, err, "%s", path)
}

// RevocationsIn returns the list in the directory of an authority.
func RevocationsIn(caDir string) (Revocations, error) {
	ca, err := ReadCertificate(filepath.Join(caDir, CACertFile))
	if err != nil {
		return Revocations{}, err
	}
	return ca.ReadRevocations(filepath.Join(caDir, RevocationsFile))
}

// Write replaces a file by the list, atomically.
func (l Revocations) Write(path string) error { return writeFile(path, l.der, 0o644) }
