package identity

import (
	"context"
	"crypto/x509"
	"errors"
	"path/filepath"
	"slices"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"fermata/protocol/fault"
)

// listFile is a file from which an Identity learns revocations.
type listFile struct {
	path    string
	stamp   stamp // of the file and the authority, when the file was last read
	problem error // why it is not in use
}

// CheckRevoked returns an error of class denied if a certificate of a chain is revoked. It is cheap, so whoever keeps a
// session or a connection can ask before each request.
func (i *Identity) CheckRevoked(chain ...*x509.Certificate) error {
	return i.Revocations().Check(chain...)
}

// ChainFromContext returns the certificates with which a gRPC call was made, the caller's own first. It returns nil if
// the connection is not encrypted.
func ChainFromContext(ctx context.Context) []*x509.Certificate {
	if p, ok := peer.FromContext(ctx); ok {
		return chainOf(p.AuthInfo)
	}
	return nil
}

func chainOf(info credentials.AuthInfo) []*x509.Certificate {
	encrypted, _ := info.(credentials.TLSInfo)
	return encrypted.State.PeerCertificates
}

// Leaf returns the certificate in use. It notices a renewal at once.
func (i *Identity) Leaf() *x509.Certificate {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.look()
	return i.held.cert.Leaf
}

// Authority returns the certificate of the authority that has signed this identity.
func (i *Identity) Authority() Certificate {
	ca := i.current().ca
	return Certificate{Path: i.files.CA, Authority: true, NotAfter: ca.NotAfter, cert: ca}
}

// Revocations returns the newest list that i has learnt. It follows RevocationsFile beside the authority's certificate.
func (i *Identity) Revocations() Revocations {
	i.current()
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.revoked
}

// FollowRevocations makes i follow another file, which need not exist.
func (i *Identity) FollowRevocations(path string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !slices.ContainsFunc(i.lists, func(f listFile) bool { return f.path == path }) {
		i.lists = append(i.lists, listFile{path: path})
	}
	i.lookAtLists()
}

func (f Files) revocations() string { return filepath.Join(filepath.Dir(f.CA), RevocationsFile) }

// Learn enforces an encoded list from now on, unless i knows a newer one.
func (i *Identity) Learn(der []byte) error {
	list, err := i.Authority().ParseRevocations(der)
	if err != nil || list.Len() == 0 {
		return err
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.learn(list)
}

// learn never forgets an entry. The caller holds mu.
func (i *Identity) learn(list Revocations) error {
	switch covers := list.Covers(i.revoked); {
	case i.revoked.Covers(list) && (!covers || list.Len() <= i.revoked.Len()):
	case covers:
		i.revoked = list
	default:
		return fault.New(fault.Busy, "the revocation list lacks entries of the one in use; repeat fermata certs revoke")
	}
	return nil
}

// lookAtLists reads the lists that have changed. The caller holds mu.
func (i *Identity) lookAtLists() {
	if i.revoked.authority != string(i.held.ca.RawSubjectPublicKeyInfo) { // it has been replaced
		i.revoked = Revocations{}
	}
	for n := range i.lists {
		f := &i.lists[n]
		now := stampOf(Files{Cert: f.path, CA: i.files.CA})
		if now == f.stamp && f.problem == nil {
			continue
		}
		list, err := Certificate{cert: i.held.ca}.ReadRevocations(f.path)
		f.stamp, f.problem = now, errors.Join(err, i.learn(list))
	}
}

// revocationWarnings is a part of Status. The caller holds mu.
func (i *Identity) revocationWarnings() (warnings []string) {
	for _, f := range i.lists {
		if f.problem != nil {
			warnings = append(warnings, "a revocation list is not in use: "+f.problem.Error())
		}
	}
	if err := i.revoked.Check(i.held.cert.Leaf); err != nil {
		warnings = append(warnings, err.Error()+"; "+renewLeaf(i.files))
	}
	return warnings
}
