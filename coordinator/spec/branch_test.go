package spec_test

import (
	"strings"
	"testing"

	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

func TestBranch_SharesNothingWithItsOriginal(t *testing.T) {
	const guest = "guests: [{name: a, memory: 16MiB, kernel: /k, nics: [{network: lan}]}]"
	for text, want := range map[string]string{
		"networks: [{name: lan, uplink: site}]\n" + guest:  "bridge site",
		"networks: [{name: lan, bridge: site}]\n" + guest:  "bridge site",
		"guests: [{name: a, node: n1, adopt: /run/a.qmp}]": "guest a is adopted",
	} {
		s, err := spec.Decode("sim.yaml", []byte("name: sim\n"+text))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Branch("trial"); fault.ClassOf(err) != fault.Invalid || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want a refusal with %q", text, err, want)
		}
	}
}
