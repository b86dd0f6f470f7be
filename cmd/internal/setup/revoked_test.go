package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/protocol/identity"
)

func TestBundle_WarnsOfARevokedNode(t *testing.T) {
	h := newHead(t)
	must(h.create(t.Context()))(t)
	warns := func(name, want string) {
		t.Helper()
		b := bundler{dir: h.dir, address: "192.0.2.2", out: t.TempDir(), network: h.network}
		got := strings.Join(must(b.create(t.Context(), []string{name}))(t).Warnings, "\n")
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: warnings %q, want %q", name, got, want)
		}
	}
	warns("n2", "")
	issued, _, err := identity.Issued(h.dir)
	check(t, err)
	path := filepath.Join(h.dir, identity.RevocationsFile)
	entries := []identity.Revocation{issued[len(issued)-1].Revocation(time.Now())}
	check(t, must(identity.SignRevocations(h.dir, entries))(t).Write(path))
	warns("n3", "")
	warns("n2", "agent n2 was revoked")
	warns("n2", "") // only an earlier certificate is revoked now

	check(t, os.Remove(filepath.Join(h.dir, identity.IssuedFile)))
	warns("n2", "agent n2 was revoked")
	warns("n3", "")
	check(t, os.WriteFile(path, []byte("damaged"), 0o644))
	warns("n3", "cannot check")
}
