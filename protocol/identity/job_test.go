package identity

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// delegated returns the identity of job 7 of user 1000 on a node.
func delegated(t *testing.T, node *Identity) *Identity {
	t.Helper()
	content, err := node.Delegate(1000, "7")
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "job.pem")
	if err := os.WriteFile(path, content, 0o400); err != nil {
		t.Fatal(err)
	}
	id, err := Load(path, path, node.Files().CA)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func TestDelegate_JobCallsOnlyTheOperatorService(t *testing.T) {
	ca := authority(t)
	addr := serve(t, issued(t, ca, RoleCoordinator, "c1"), "tcp", "127.0.0.1:0")
	conn := dial(t, addr, delegated(t, issued(t, ca, RoleAgent, "n1")).DialOption(RoleCoordinator, ""))
	if err := listClusters(t, conn); err != nil {
		t.Error(err)
	}
	wantDenied(t, register(t, conn, "n1"))
	wantDenied(t, describe(t, conn))
}

func TestVerifyJob_RefusesForgedAndExpiredChains(t *testing.T) {
	ca := authority(t)
	n1, stranger := issued(t, ca, RoleAgent, "n1"), issued(t, authority(t), RoleAgent, "n1")
	leafOf := func(id *Identity) *x509.Certificate { return id.current().cert.Leaf }
	job, operator := leafOf(delegated(t, n1)), leafOf(issued(t, ca, RoleOperator, "ann"))
	roots := x509.NewCertPool()
	roots.AddCert(readCert(t, filepath.Join(ca, CACertFile)))
	if err := verifyJob([]*x509.Certificate{job, leafOf(n1)}, roots, time.Now()); err != nil {
		t.Fatal(err)
	}
	if verifyJob([]*x509.Certificate{job, leafOf(n1)}, roots, time.Now().Add(JobValidity+time.Minute)) == nil {
		t.Error("accepted an expired certificate")
	}
	for name, chain := range map[string][]*x509.Certificate{
		"no agent":             {job},
		"another agent":        {job, leafOf(issued(t, ca, RoleAgent, "n2"))},
		"another authority":    {leafOf(delegated(t, stranger)), leafOf(stranger)},
		"an operator as agent": {job, operator},
		"an operator as job":   {operator, leafOf(n1)},
	} {
		if verifyJob(chain, roots, time.Now()) == nil {
			t.Errorf("accepted a chain with %s", name)
		}
	}
}
