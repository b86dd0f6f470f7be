package coordinator_test

import (
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestCreate_MisspeltCPUFlag(t *testing.T) {
	c := newRig(t).start(0)
	for name, flags := range map[string]string{"new": "avx avx2 fma sse4.1", "old": ""} {
		_, err := c.registry.Register(t.Context(), &api.RegisterRequest{Node: &api.NodeInfo{
			Name: name, Address: "127.0.0.1:1", FabricAddress: "127.0.0.1:1",
			QemuSupport: &api.QEMUSupport{MachineTypes: []string{"pc-q35-7.2"}, CpuModels: []string{"EPYC"}, CpuFlags: flags},
		}})
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func(node, cpu string) error {
		yaml := "{name: " + node + ", guests: [{name: a, memory: 64MiB, kernel: /k, node: " + node +
			", cpu: '" + cpu + "'}]}"
		_, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: []byte(yaml)})
		return err
	}
	wantFault(t, create("new", "EPYC,+avx22"), fault.Mismatch, "guest a", "CPU flag avx22 (the closest is avx2)")
	wantFault(t, create("new", "EPYC,-fm"), fault.Mismatch, "CPU flag fm (the closest is fma)")
	for node, cpu := range map[string]string{"new": "EPYC,+avx,fma=off,sse4_1,phys-bits=40", "old": "EPYC,+avx22"} {
		if err := create(node, cpu); err != nil {
			t.Errorf("cpu %s on node %s: %v", cpu, node, err)
		}
	}
}
