package dataplane

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"fermata/protocol/identity"
)

// certify replaces the data plane of n by one with a certificate of the authority in ca.
func (n *processNode) certify(ca string) {
	n.t.Helper()
	request := identity.Request{Role: identity.RoleAgent, Name: n.name}
	files, err := identity.Issue(ca, request, filepath.Join(ca, n.name))
	must(n.t, err)
	s := &n.cfg.Settings
	s.Plaintext, s.Identity, s.Revocations = false, files, filepath.Join(n.cfg.Dir, identity.RevocationsFile)
	n.restart()
}

// isLinked reports whether the link from n to its only peer is up.
func (n *processNode) isLinked() bool {
	s, err := n.plane.ClusterStats(testCluster)
	must(n.t, err)
	return s.Links[0].Connected
}

// Only n1 learns of the revocation, because the coordinator no longer answers the agent of n2.
func TestRevocation_EndsBothLinksUntilTheNodeHasANewCertificate(t *testing.T) {
	t.Parallel()
	ca := t.TempDir()
	must(t, identity.CreateCA(ca, 0))
	n1, n2 := newProcessNode(t, "n1"), newProcessNode(t, "n2")
	n1.certify(ca)
	n2.certify(ca)
	cards := cluster(t, &n1.planeNode, &n2.planeNode)
	await(t, "both links", func() bool { return n1.isLinked() && n2.isLinked() })
	var sent []uint64
	exchange := func() {
		cards[0].send(2)
		cards[1].send(1)
		sent = append(sent, cards[0].sent)
	}

	lost, err := identity.ReadCertificate(n2.cfg.Settings.Identity.Cert)
	must(t, err)
	list, err := identity.SignRevocations(ca, []identity.Revocation{lost.Revocation(time.Now())})
	must(t, err)
	must(t, list.Write(n1.cfg.Settings.Revocations))
	await(t, "the end of both links", func() bool {
		exchange()
		return !n1.isLinked() && !n2.isLinked()
	})
	exchange()

	_, err = identity.Renew(ca, lost.Path, 0)
	must(t, err)
	for _, c := range cards {
		await(t, "all frames", func() bool { return len(c.got()) >= len(sent) })
		if got := c.got(); !slices.Equal(got, sent) {
			t.Errorf("guest %d got the frames %v, want 1 to %d", c.id, got, len(sent))
		}
	}
}
