package lab

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/protocol/identity"
)

// TestCertificates_RenewedWhenDue: a lab renews expired certificates and an expired authority,
// issues a missing certificate, and leaves valid certificates unchanged.
func TestCertificates_RenewedWhenDue(t *testing.T) {
	dir := t.TempDir()
	if err := identity.CreateCA(dir, time.Nanosecond); err != nil {
		t.Fatal(err)
	}
	c := certificates{dir: dir, nodes: 2, log: hclog.NewNullLogger()}
	if err := c.make(); err != nil {
		t.Fatal(err)
	}
	if _, err := identity.Issue(dir, identity.Request{Role: identity.RoleAgent, Name: "n1", Validity: time.Nanosecond, Replace: true}, filepath.Join(dir, "n1")); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(dir, "coordinator.crt")); err != nil { // killed between the two files
		t.Fatal(err)
	}
	kept, err := os.ReadFile(filepath.Join(dir, "n2.crt"))
	if err != nil {
		t.Fatal(err)
	}
	if err := c.make(); err != nil {
		t.Fatal(err)
	}
	for _, cert := range c.list() {
		prefix := filepath.Join(dir, cert.prefix)
		id, err := identity.Load(prefix+".crt", prefix+".key", filepath.Join(dir, identity.CACertFile))
		if err != nil {
			t.Errorf("%s: %v", cert.prefix, err)
			continue
		}
		if s := id.Status(); len(s.Warnings) > 0 {
			t.Errorf("%s: %q", cert.prefix, s.Warnings)
		}
	}
	if now, err := os.ReadFile(filepath.Join(dir, "n2.crt")); err != nil || string(now) != string(kept) {
		t.Errorf("a certificate that is still valid for long was renewed (%v)", err)
	}
}

func TestCertificates_StayRevoked(t *testing.T) {
	c := certificates{dir: t.TempDir(), log: hclog.NewNullLogger()}
	prefix := filepath.Join(c.dir, "viewer")
	if err := identity.CreateCA(c.dir, 0); err != nil {
		t.Fatal(err)
	}
	if _, err := identity.Issue(c.dir, identity.Request{Role: identity.Viewer, Name: "viewer", Validity: time.Hour}, prefix); err != nil {
		t.Fatal(err)
	}
	lost, err := identity.ReadCertificate(prefix + ".crt")
	if err != nil {
		t.Fatal(err)
	}
	list, err := identity.SignRevocations(c.dir, []identity.Revocation{lost.Revocation(time.Now())})
	if err != nil {
		t.Fatal(err)
	}
	if err := list.Write(filepath.Join(c.dir, identity.RevocationsFile)); err != nil {
		t.Fatal(err)
	}
	if err := c.make(); err != nil {
		t.Fatal(err)
	}
	if after, err := identity.ReadCertificate(lost.Path); err != nil || !list.Revokes(after) {
		t.Errorf("the lab has renewed a revoked certificate: %v", err)
	}
}
