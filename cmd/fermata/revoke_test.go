package main

import (
	"os"
	"path/filepath"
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

func TestCerts_RevokeChecksTheHolder(t *testing.T) {
	t.Parallel()
	head, _ := initHead(t)
	dir := string(head)
	for _, role := range []string{"operator", "viewer"} {
		succeeds(t, nil, "certs", "issue", "--dir", dir, "--role", role, "--name", "alice", "--out", t.TempDir()+"/a")
	}
	revoke := func(status int, says, role, name string, more ...string) {
		t.Helper()
		args := []string{"certs", "revoke", "--dir", dir, "--offline", "--role", role, "--name", name}
		r := fermata(t, nil, append(args, more...)...)
		if r.status != status || !strings.Contains(r.stderr, says) || says == "" && r.stderr != "" {
			t.Errorf("%s %s: %+v, want status %d and %q", role, name, r, status, says)
		}
	}
	revoke(3, "you mean operator alice", "operator", "alcie")
	revoke(3, "no certificate to agent alice", "agent", "alice")
	if _, err := os.Stat(head.file(identity.RevocationsFile)); err == nil {
		t.Error("a refused command has written a list")
	}
	revoke(0, "alice still has a valid certificate of role viewer", "operator", "alice")
	revoke(0, "", "operator", "bob", "--force")

	if err := os.Remove(head.file(identity.IssuedFile)); err != nil { // earlier releases kept none
		t.Fatal(err)
	}
	succeeds(t, nil, "certs", "issue", "--dir", dir, "--role", "metrics", "--name", "prometheus")
	revoke(0, "warning: "+dir+" has no certificate of viewer alice", "viewer", "alice")
}
