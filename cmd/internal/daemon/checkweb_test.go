package daemon

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/config"
	"fermata/protocol/identity"
)

// coordinatorFor returns the settings and the identity of a coordinator whose certificate has these hosts.
func coordinatorFor(t *testing.T, hosts ...string) (config.Coordinator, *identity.Identity) {
	t.Helper()
	dir := t.TempDir()
	if err := identity.CreateCA(dir, 0); err != nil {
		t.Fatal(err)
	}
	request := identity.Request{Role: identity.RoleCoordinator, Name: "head", Hosts: hosts}
	files, err := identity.Issue(dir, request, filepath.Join(dir, "c"))
	if err != nil {
		t.Fatal(err)
	}
	id, err := identity.Load(files.Cert, files.Key, files.CA)
	if err != nil {
		t.Fatal(err)
	}
	return config.Coordinator{
		Certificate: config.Path(files.Cert), Key: config.Path(files.Key), CA: config.Path(files.CA),
	}, id
}

func TestPageURL_HasAHostOfTheCertificateThatLeadsToTheListener(t *testing.T) {
	for _, c := range []struct{ listen, advertise, hosts, want string }{
		{"127.0.0.2:7480", "127.0.0.3:7410", "127.0.0.3 127.0.0.2", "https://127.0.0.2:7480/ <nil>"},
		{"0.0.0.0:7480", "127.0.0.3:7410", "localhost 127.0.0.3", "https://127.0.0.3:7480/ <nil>"},
		{":7480", "127.0.0.3:7410", "192.0.2.77 127.0.0.2", "https://127.0.0.2:7480/ <nil>"},
		{"127.0.0.1:7480", "", "localhost", "https://localhost:7480/ <nil>"},
		{"127.0.0.2:7480", "", "127.0.0.3", "--name head --host 127.0.0.3,127.0.0.2 --out"},
		{"0.0.0.0:7480", "127.0.0.3:7410", "", "--host HOST --out"},
		// In capitals, it is like any other name that /etc/hosts gives to loopback.
		{"192.0.2.77:7480", "LOCALHOST:7410", "localhost", "--host localhost,192.0.2.77 --out"},
	} {
		f, id := coordinatorFor(t, strings.Fields(c.hosts)...)
		f.Web.Listen, f.Advertise = c.listen, c.advertise
		url, err := pageURL(t.Context(), f, id)
		if got := fmt.Sprintf("%s %v", url, err); !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestPageURL_RemedyReplacesOnlyTheCoordinatorsFiles(t *testing.T) {
	f, id := coordinatorFor(t)
	f.Web.Listen = "127.0.0.1:7480"
	t.Chdir("/")
	for _, c := range []struct{ cert, key, ca, want string }{
		{"my c.crt", "/my c.key", "/my ca/ca.crt", "issue --dir '/my ca' --role"},
		{"my c.crt", "/my c.key", "/ca.crt", "--out '/my c' --replace;"},
		{"/c.crt", "/my k/c.key", "/ca.crt", "then replace /c.crt with new.crt and '/my k/c.key' with new.key;"},
		{"/c.pem", "/c.pem.key", "/ca.crt", "--out new, then replace /c.pem with"},
		{"/c.crt", "/c.key", "/other.crt", "--dir AUTHORITY_DIR "},
	} {
		f.Certificate, f.Key, f.CA = config.Path(c.cert), config.Path(c.key), config.Path(c.ca)
		if _, err := pageURL(t.Context(), f, id); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
