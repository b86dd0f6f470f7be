package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/cmd/internal/config"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// TestEtcdTLS_FollowsRenewal: a coordinator uses a renewed etcd client certificate for its next
// connection.
func TestEtcdTLS_FollowsRenewal(t *testing.T) {
	ca := t.TempDir()
	if err := identity.CreateCA(ca, 0); err != nil {
		t.Fatal(err)
	}
	f, err := identity.Issue(ca, identity.Request{Role: identity.RoleCoordinator, Name: "c"}, filepath.Join(ca, "c"))
	if err != nil {
		t.Fatal(err)
	}
	config, err := etcdTLS(f.Cert, f.Key, f.CA)
	if err != nil {
		t.Fatal(err)
	}
	shown := func() string {
		t.Helper()
		cert, err := config.GetClientCertificate(nil)
		if err != nil {
			t.Fatal(err)
		}
		return cert.Leaf.SerialNumber.String()
	}
	before := shown()
	if _, err := identity.Renew(ca, f.Cert, 0); err != nil {
		t.Fatal(err)
	}
	if shown() == before {
		t.Error("the coordinator still uses the old certificate after a renewal")
	}
}

func TestEtcdTLS_RefusesAFileWithoutAuthority(t *testing.T) {
	junk := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(junk, []byte("junk"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := etcdTLS("", "", junk)
	if want := junk + ": the file contains no certificate"; fault.ClassOf(err) != fault.Invalid || !strings.Contains(err.Error(), want) {
		t.Errorf("%v of class %v, want %q", err, fault.ClassOf(err), want)
	}
}

func TestCoordinatorConfig_FormerNameOfStatusTimeout(t *testing.T) {
	for _, tc := range []struct {
		keys            string
		warned, refused bool
	}{
		{keys: "status: 7s"},
		{keys: "describe: 7s", warned: true},
		{keys: "status: 7s, describe: 8s", refused: true},
	} {
		t.Run(tc.keys, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "coordinator.yaml")
			if err := os.WriteFile(path, []byte("plaintext: true\ntimeouts: {"+tc.keys+"}\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			var f config.Coordinator
			if err := config.Read(path, &f); err != nil {
				t.Fatal(err)
			}
			var log strings.Builder
			cfg, err := coordinatorConfig(t.Context(), f, hclog.New(&hclog.LoggerOptions{Output: &log}))
			if (err != nil) != tc.refused {
				t.Fatalf("got %v, want an error: %t", err, tc.refused)
			}
			if err == nil && cfg.Timeouts.Status != 7*time.Second {
				t.Errorf("the timeout is %s, want 7s", cfg.Timeouts.Status)
			}
			if strings.Contains(log.String(), "is now called timeouts.status") != tc.warned {
				t.Errorf("logged %q, want a warning: %t", log.String(), tc.warned)
			}
		})
	}
}
