package identity

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
)

const (
	// lookEvery is the shortest time between two checks of the files for changes.
	lookEvery = time.Second

	// WarnBefore is how long before the expiry of a certificate warnings begin.
	WarnBefore = 30 * 24 * time.Hour
)

// stamp identifies the contents of the three files of an identity, without reading them.
// A renewal replaces a file by a new one, so at least its inode changes.
type stamp [3]struct {
	inode   uint64
	size    int64
	changed time.Time
}

func stampOf(f Files) stamp {
	var s stamp
	for i, path := range []string{f.Cert, f.Key, f.CA} {
		fi, err := os.Stat(path)
		if err != nil {
			continue // a missing file has the zero value, and so differs from any file
		}
		s[i].size, s[i].changed = fi.Size(), fi.ModTime()
		if st, ok := fi.Sys().(*syscall.Stat_t); ok {
			s[i].inode = st.Ino
		}
	}
	return s
}

// current returns the contents of the files, or their last valid contents. They are invalid
// during a renewal, between the writing of the new key and of its certificate.
func (i *Identity) current() *material {
	i.mu.Lock()
	defer i.mu.Unlock()
	if time.Since(i.looked) < lookEvery {
		return i.held
	}
	i.look()
	return i.held
}

// look reads the files again if they have changed. The caller holds mu.
func (i *Identity) look() {
	i.looked = time.Now()
	defer i.lookAtLists()
	if stampOf(i.files) == i.held.stamp {
		i.problem = nil
		return
	}
	m, p, err := read(i.files, i.now())
	if err == nil && p != i.peer {
		err = fmt.Errorf("certificate %s is now for %s, but was for %s; restart to use it", i.files.Cert, p, i.peer)
	}
	if i.problem = err; err == nil {
		i.held = m
	}
}

// Status describes an identity and how long it is valid.
type Status struct {
	NotAfter time.Time // when the certificate in use expires
	// Problem is why the present contents of the files are not in use; nil: they are.
	Problem error
	// Warnings name each certificate that has expired or will expire within WarnBefore, and
	// say how to renew it. They also report Problem.
	Warnings []string
}

// Status checks the files for changes and returns the status of the identity.
func (i *Identity) Status() Status {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.look()
	leaf := i.held.cert.Leaf
	s := Status{NotAfter: leaf.NotAfter, Problem: i.problem, Warnings: i.revocationWarnings()}
	if i.problem != nil {
		s.Warnings = append(s.Warnings, fmt.Sprintf("the certificate files have changed, but the old certificate stays in use: %v", i.problem))
	}
	if w := warning(fmt.Sprintf("certificate %s of %s", i.files.Cert, i.peer), leaf, i.now(), renewLeaf(i.files)); w != "" {
		s.Warnings = append(s.Warnings, w)
	}
	if w := warning("authority "+i.files.CA, i.held.ca, i.now(), renewAuthority); w != "" {
		s.Warnings = append(s.Warnings, w)
	}
	return s
}

// warning says when a certificate expires or has expired, and what to do. It returns "" if the
// certificate is valid for longer than WarnBefore.
func warning(what string, cert *x509.Certificate, now time.Time, remedy string) string {
	left := cert.NotAfter.Sub(now)
	switch {
	case left > WarnBefore:
		return ""
	case left <= 0:
		return fmt.Sprintf("%s expired on %s; %s", what, date(cert.NotAfter), remedy)
	default:
		return fmt.Sprintf("%s expires on %s, in %d days; %s", what, date(cert.NotAfter), int(left.Hours()/24), remedy)
	}
}

// renewLeaf says how to renew a certificate.
func renewLeaf(f Files) string {
	return fmt.Sprintf("renew it on the machine with the authority's key: fermata certs renew --dir DIR %s", f.Cert)
}

// renewAuthority says how to renew the authority's own certificate.
const renewAuthority = "renew it on the machine with its key, then copy ca.crt to every machine: fermata certs renew --dir DIR --authority"

// expired returns the error for the expired certificate of p.
func expired(f Files, p Peer, cert *x509.Certificate) error {
	return errors.New(warning(fmt.Sprintf("certificate %s of %s", f.Cert, p), cert, cert.NotAfter.Add(time.Second), renewLeaf(f)))
}

// unverified returns the error for a certificate that the authority's file does not verify. The
// reason may be that the authority has expired.
func unverified(f Files, caPEM []byte, now time.Time, err error) error {
	if ca, caErr := firstCertificate(caPEM); caErr == nil && now.After(ca.NotAfter) {
		return errors.New(warning("authority "+f.CA, ca, now, renewAuthority))
	}
	return fmt.Errorf("load certificate %s: verify against %s: %w", f.Cert, f.CA, err)
}

func firstCertificate(data []byte) (*x509.Certificate, error) {
	block, _ := pem.Decode(data)
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, errNoCertificate
	}
	return x509.ParseCertificate(block.Bytes)
}

func date(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// Events are the functions that Watch calls. Both must be set.
type Events struct {
	Warn    func(text string)        // receives each warning of Status
	Renewed func(notAfter time.Time) // receives when the renewed certificate expires
}

const (
	watchEvery = time.Minute
	warnEvery  = 24 * time.Hour
)

// Watch checks the files once a minute until ctx ends. It reports each renewal. It reports
// warnings as soon as there are any, and then once a day.
func (i *Identity) Watch(ctx context.Context, events Events) {
	ticker := time.NewTicker(watchEvery)
	defer ticker.Stop()
	w := watcher{id: i, events: events, notAfter: i.NotAfter()}
	for {
		w.look()
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// watcher remembers what Watch has reported.
type watcher struct {
	id       *Identity
	events   Events
	notAfter time.Time // expiry of the last certificate seen
	warned   time.Time // time of the last warning
}

func (w *watcher) look() {
	s := w.id.Status()
	if !s.NotAfter.Equal(w.notAfter) {
		w.notAfter, w.warned = s.NotAfter, time.Time{}
		w.events.Renewed(s.NotAfter)
	}
	now := w.id.now()
	if now.Sub(w.warned) < warnEvery {
		return
	}
	for _, text := range s.Warnings {
		w.warned = now
		w.events.Warn(text)
	}
}
