package machine

import (
	"errors"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"fermata/cmd/internal/config"
	"fermata/protocol/identity"
)

func TestDoctor_AsksForNoRenewalOfARevokedCertificate(t *testing.T) {
	dir := t.TempDir()
	created := identity.CreateCA(dir, 0)
	lost, issued := identity.Issue(dir, identity.Request{Role: identity.Viewer, Name: "v"}, filepath.Join(dir, "v"))
	list, signed := identity.SignRevocations(dir,
		[]identity.Revocation{{Holder: identity.Peer{Role: identity.Viewer, Name: "v"}, At: time.Now()}})
	written := list.Write(filepath.Join(dir, identity.RevocationsFile))
	if err := errors.Join(created, issued, signed, written); err != nil {
		t.Fatal(err)
	}
	if got := certificatesOf(dir, config.Agent{}, config.Coordinator{}); !slices.Equal(got, []string{lost.CA}) {
		t.Errorf("doctor checks %v, want only %s", got, lost.CA)
	}
}
