package identity

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// IssuedFile is the name of the authority's register, beside CACertFile: its own certificate and each that it has
// issued, in PEM. Only CreateCA begins one, so that no register lacks the certificates of earlier years.
const IssuedFile = "ca.issued"

// enrol adds a certificate to the register of the authority in caDir, if that has one. The register only guards against
// mistakes, so one that cannot be written, as on a read-only medium, must not keep anybody from a certificate.
func enrol(caDir string, der []byte) {
	f, err := os.OpenFile(filepath.Join(caDir, IssuedFile), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return
	}
	// The line break separates the block from the remains of a write that was cut short.
	_, err = f.Write(append([]byte{'\n'}, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...))
	_ = errors.Join(err, f.Sync(), f.Close())
}

// Issued returns the certificates that the authority in caDir is known to have issued: those in its register, and those
// in the directory. It may return one twice. Without a register, there may be any number of others.
func Issued(caDir string) (certs []Certificate, hasRegister bool, err error) {
	if certs, err = CertificatesIn(caDir); err != nil {
		return nil, false, err
	}
	certs = slices.DeleteFunc(certs, func(c Certificate) bool { return c.Authority })
	data, err := os.ReadFile(filepath.Join(caDir, IssuedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return certs, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue
		}
		if holder, err := peerOfCertificate(cert); err == nil { // the authority's own has none
			certs = append(certs, Certificate{Peer: holder, NotAfter: cert.NotAfter, cert: cert})
		}
	}
	return certs, true, nil
}
