package assign_test

import (
	"strings"
	"testing"

	"fermata/coordinator/assign"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

func TestCheckSupport_AliasesNeedTheAgentsOfOtherGuests(t *testing.T) {
	s, err := spec.Decode("sim.yaml", []byte(`
name: sim
networks: [{name: lan, gateway: true}]
guests:
  - {name: a, node: new, memory: 16MiB, kernel: /k, nics: [{network: lan, aliases: [db]}]}
  - {name: b, node: old, memory: 16MiB, kernel: /k, nics: [{network: lan}]}`))
	if err != nil {
		t.Fatal(err)
	}
	err = assign.CheckSupport(s, []*api.NodeInfo{
		{Name: "new", Alive: true, Features: api.Features()},
		{Name: "old", Alive: true, Features: []string{api.FeatureGateway, api.FeatureBoot}},
	})
	if err == nil || !strings.HasPrefix(err.Error(), "guest b: the agent of node old is too old for aliases") {
		t.Errorf("got %v, want a refusal of the old agent", err)
	}
}
