package setup

import (
	"slices"
	"strings"
	"testing"

	"fermata/protocol/fault"
)

func wantHosts(t *testing.T, dir, certificate, want string) {
	t.Helper()
	hosts := hostsIn([]byte(contents(t, dir)[certificate]))
	if got := strings.Join(slices.Sorted(slices.Values(hosts)), " "); got != want {
		t.Errorf("%s is for %s, want %s", certificate, got, want)
	}
}

func TestInit_CertifiesTheHostsOfThePage(t *testing.T) {
	h := newHead(t)
	h.name, h.hosts = "fermata", []string{"Page.example.org."} // the name is reserved as a host
	must(h.create(t.Context()))(t)
	wantHosts(t, h.dir, coordinatorCert,
		"127.0.0.1 192.0.2.1 ::1 head.example.org localhost page.example.org")
	wantHosts(t, h.dir, "agent.crt", "")
}

func TestJoin_RenewalOfAStandbyNamesTheHostsThatItLoses(t *testing.T) {
	h := headWithEtcd(t)
	b := bundler{dir: h.dir, standby: true, address: "192.0.2.2", hosts: []string{"page"}}
	j := joiner{dir: t.TempDir(), network: h.network}
	must(j.join(bundleOf(t, b, "head2")))(t)
	j.renew = true
	if r := must(j.join(bundleOf(t, b, "head2")))(t); len(r.Warnings) > 0 {
		t.Errorf("warnings %q", r.Warnings)
	}
	wantHosts(t, j.dir, coordinatorCert, "127.0.0.1 192.0.2.2 ::1 head2 localhost page")

	r := must(j.join(bundleOf(t, bundler{dir: h.dir, standby: true}, "head2")))(t)
	if len(r.Warnings) != 1 || !strings.HasSuffix(r.Warnings[0], "--host page,192.0.2.2") {
		t.Errorf("warnings %q", r.Warnings)
	}

	b.standby = false
	_, err := b.create(t.Context(), []string{"n3"})
	wantError(t, err, fault.Invalid, "--host needs --standby")
}
