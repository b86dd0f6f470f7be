package keeper

import (
	"bytes"
	"testing"

	"fermata/cmd/internal/publish"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

func TestRecord_OpensPortsUnaskedOnlyForTheirCreator(t *testing.T) {
	s, err := spec.Decode("shop", []byte(`{name: shop, networks: [{name: lan, gateway: true}], guests: [
  {name: "g[1-2]", memory: 16MiB, kernel: /k, cloud_init: true, nics: [{network: lan}]}]}`))
	ports := []publish.Port{{Guest: "g1", HostIP: "0.0.0.0", Published: 8080, Target: 80}}
	if err == nil {
		err = Record(s, ports)
	}
	if err != nil {
		t.Fatal(err)
	}
	stored, err := s.Encode()
	own, branch := &api.Cluster{Name: "shop", SpecYaml: stored}, &api.Cluster{Name: "copy", SpecYaml: stored}
	if k := (status{Ports: ports}); err != nil || !isOwn(own) || !k.serves(own) || k.serves(&api.Cluster{Name: "shop"}) {
		t.Errorf("the record does not match its cluster alone: %v\n%s", err, stored)
	}
	foreign := &api.Cluster{Name: "shop", SpecYaml: bytes.ReplaceAll(stored, []byte(self()), []byte("7@elsewhere"))}
	if isOwn(branch) || isOwn(foreign) || isOwn(&api.Cluster{Name: "shop", SpecYaml: stored, Job: &api.Job{}}) {
		t.Error("a branch, a job or another user's cluster would open ports")
	}
	if got, err := portsOf(branch); err != nil || len(got) != 1 || got[0].Published != 0 {
		t.Errorf("the branch has %v, %v; want a free port", got, err)
	}
}
