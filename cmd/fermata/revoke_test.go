package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/identity"
)

func TestCerts_RenewARevokedOneOnlyByName(t *testing.T) {
	dir := t.TempDir()
	lost := filepath.Join(dir, "lost.crt")
	succeeds(t, nil, "certs", "init", "--dir", dir)
	for _, name := range []string{"lost", "kept"} {
		succeeds(t, nil, "certs", "issue", "--dir", dir, "--role", "agent", "--name", name, "--validity", "24h")
	}
	succeeds(t, nil, "certs", "revoke", "--dir", dir, "--offline", lost)
	for _, c := range []struct {
		arg, want string
		renewed   int
	}{
		{"--all=false", "no (revoked)", 1},
		{"--all", "no (revoked)", 1},
		{"--output=json", `"revoked": true`, 0},
		{lost, "yes (was revoked)", 1},
		{"--all", "yes", 2},
	} {
		got := succeeds(t, nil, "certs", "renew", "--dir", dir, c.arg)
		if !strings.Contains(got, c.want) || strings.Count(got, " yes") != c.renewed {
			t.Errorf("%s: want %q and %d times yes:\n%s", c.arg, c.want, c.renewed, got)
		}
	}

	if err := os.WriteFile(filepath.Join(dir, identity.RevocationsFile), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	if r := fermata(t, nil, "certs", "renew", "--dir", dir); r.status == 0 || !strings.Contains(r.stderr, "ca.crl") {
		t.Errorf("renewal with a damaged list: %+v", r)
	}
	succeeds(t, nil, "certs", "renew", "--dir", dir, lost)
}

func TestCerts_RenewIgnoresTheListOfAFormerAuthority(t *testing.T) {
	former, dir := t.TempDir(), t.TempDir()
	for _, d := range []string{former, dir} {
		succeeds(t, nil, "certs", "init", "--dir", d)
		succeeds(t, nil, "certs", "issue", "--dir", d, "--role", "agent", "--name", "n1", "--validity", "24h")
		succeeds(t, nil, "certs", "revoke", "--dir", d, "--offline", filepath.Join(d, "n1.crt"))
	}
	path := filepath.Join(dir, identity.RevocationsFile)
	own, err := os.ReadFile(path)
	if err == nil { // another name alone is damage
		err = os.WriteFile(path, []byte(strings.Replace(string(own), "authority", "authoritx", 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if r := fermata(t, nil, "certs", "renew", "--dir", dir); r.status == 0 || !strings.Contains(r.stderr, "damaged") {
		t.Errorf("with a damaged issuer: %+v", r)
	}
	if err := os.Rename(filepath.Join(former, identity.RevocationsFile), path); err != nil {
		t.Fatal(err)
	}
	r := fermata(t, nil, "certs", "renew", "--dir", dir)
	if r.status != 0 || !strings.Contains(r.stdout, " yes") || !strings.Contains(r.stderr, "from another authority") {
		t.Errorf("with the former list: %+v", r)
	}
}

// It is not parallel: until its exec, a child of another test would keep the lock of the previous command.
func TestCerts_RevokeChecksTheHolder(t *testing.T) {
	head, _ := initHead(t)
	dir := string(head)
	for _, role := range []string{"operator", "viewer"} {
		succeeds(t, nil, "certs", "issue", "--dir", dir, "--role", role, "--name", "alice", "--out", t.TempDir()+"/a")
	}
	revoke := func(role, name string, says ...string) {
		t.Helper()
		r := fermata(t, nil, "certs", "revoke", "--dir", dir, "--offline", "--role", role, "--name", name)
		lacks := func(text string) bool { return !strings.Contains(r.stderr, text) }
		if r.status != 0 || strings.Count(r.stderr, "warning: ") != len(says) || slices.ContainsFunc(says, lacks) {
			t.Errorf("%s %s: %+v, want the warnings %q", role, name, r, says)
		}
		holder := identity.Peer{Role: identity.Role(role), Name: name}
		list, err := identity.RevocationsIn(dir)
		if !slices.ContainsFunc(list.Entries(), func(e identity.Revocation) bool { return e.Holder == holder }) {
			t.Errorf("%s is not revoked: %v", holder, err)
		}
	}
	revoke("operator", "alcie", "you mean operator alice")
	revoke("operator", "alice", "alice still has a valid certificate of role viewer")

	if err := os.Remove(head.file(identity.IssuedFile)); err != nil { // earlier releases kept none
		t.Fatal(err)
	}
	succeeds(t, nil, "certs", "issue", "--dir", dir, "--role", "metrics", "--name", "prometheus")
	revoke("viewer", "alice", "no record of a certificate of viewer alice", "cannot check the other roles of alice")
}
