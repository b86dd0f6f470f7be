package coordinator_test

import (
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// A machine that no node's QEMU supports must be refused before anything is stored, with a
// hint at the closest supported one.
func TestCreate_UnsupportedMachine(t *testing.T) {
	c := newRig(t).start(0)
	for name, machines := range map[string][]string{"n1": {"pc-q35-2.9", "pc-q35-7.1", "pc-q35-7.2", "pc-i440fx-9.9"}, "n2": {"pc-q35-9.2"}} {
		_, err := c.registry.Register(t.Context(), &api.RegisterRequest{Node: &api.NodeInfo{
			Name: name, Address: "127.0.0.1:1", FabricAddress: "127.0.0.1:1", QemuVersion: machines[0][7:],
			QemuSupport: &api.QEMUSupport{MachineTypes: machines, CpuModels: []string{"qemu64", "EPYC", "Cascadelake-Server"}},
		}})
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func(name, machine, cpu, node string) error {
		yaml := strings.Replace(string(specOf(name, "a")), "defaults:\n", "defaults:\n  machine: "+machine+"\n  cpu: "+cpu+"\n", 1)
		if node != "" {
			yaml = strings.Replace(yaml, "- name: a", "- name: a\n    node: "+node, 1)
		}
		_, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: []byte(yaml)})
		return err
	}
	if err := create("here", "pc-q35-7.2", "qemu64", ""); err != nil {
		t.Errorf("machine supported by one node: %v", err)
	}
	err := create("nowhere", "pc-q35-7.3", "Cascadelake-Sever", "")
	wantFault(t, err, fault.Mismatch, "guest a", "machine type pc-q35-7.3 (the closest is pc-q35-", "CPU model Cascadelake-Sever (the closest is Cascadelake-Server)")
	err = create("elsewhere", "pc-q35-9.9", "qemu64", "n1")
	wantFault(t, err, fault.Mismatch, "node n1", "machine type pc-q35-9.9 (the closest is pc-q35-7.2)")
	if err := create("pinned", "pc-q35-9.2", "qemu64", "n2"); err != nil {
		t.Errorf("machine supported by the guest's node: %v", err)
	}
}

// An agent of an earlier version would ignore the fields of a disk that it does not know.
func TestCreate_AgentTooOldForDisk(t *testing.T) {
	c := newRig(t).start(0)
	for name, features := range map[string][]string{"old": nil, "new": api.Features()} {
		_, err := c.registry.Register(t.Context(), &api.RegisterRequest{Node: &api.NodeInfo{
			Name: name, Address: "127.0.0.1:1", FabricAddress: "127.0.0.1:1", Features: features,
		}})
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func(node, key string) error {
		yaml := "{name: " + node + ", guests: [{name: a, memory: 64MiB, node: " + node + ", disks: [{name: d, path: /d, format: raw, " + key + "}]}]}"
		_, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: []byte(yaml)})
		return err
	}
	for _, key := range []string{"size: 1GiB", "bus: virtio-scsi", "cdrom: true", "no_flush: true"} {
		wantFault(t, create("old", key), fault.Mismatch, "node old is too old for disk d")
	}
	for node, key := range map[string]string{"old": "bus: virtio-blk", "new": "bus: virtio-scsi"} {
		if err := create(node, key); err != nil {
			t.Errorf("%s on node %s: %v", key, node, err)
		}
	}
}
