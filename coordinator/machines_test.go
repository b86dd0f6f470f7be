package coordinator_test

import (
	"strings"
	"testing"

	"fermata/protocol/api"
)

func TestCreate_WithoutNodesLeavesTheMachineToTheStart(t *testing.T) {
	l := newRig(t)
	c := l.ready(0)
	hasMachine := func() bool {
		shown, err := c.GetCluster(t.Context(), &api.GetClusterRequest{Name: "early"})
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(shown.GetSpecYaml()), "machine: ")
	}
	if c.create("early", "a"); hasMachine() {
		t.Error("the machine type was chosen although no node was alive")
	}
	l.addAgent("n1")
	c.awaitNodes()
	if _, err := c.startCluster("early"); err != nil || !hasMachine() {
		t.Errorf("start: %v; machine type recorded: %t", err, hasMachine())
	}
}
