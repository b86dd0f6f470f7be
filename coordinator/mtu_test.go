package coordinator_test

import (
	"strings"
	"testing"

	"fermata/protocol/api"
)

func TestStart_RecordsTheMTUOfAClosedNetwork(t *testing.T) {
	l := newRig(t)
	c := l.ready(0)
	l.addAgent("n1")
	c.awaitNodes()
	const written = `{name: wide, networks: [{name: lan}],
  guests: [{name: g, memory: 16MiB, kernel: /k, nics: [{network: lan}]}]}`
	if _, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: []byte(written)}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.startCluster("wide"); err != nil {
		t.Fatal(err)
	}
	shown, err := c.GetCluster(t.Context(), &api.GetClusterRequest{Name: "wide"})
	if err != nil || !strings.Contains(string(shown.GetSpecYaml()), "mtu: 32000") {
		t.Errorf("%v; the specification is\n%s", err, shown.GetSpecYaml())
	}
}
