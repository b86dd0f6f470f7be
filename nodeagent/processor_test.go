package nodeagent

import (
	"bytes"
	"runtime"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// A rollback relies on the check to refuse these guests while the present ones still run.
func TestCheckGuests_Processors(t *testing.T) {
	b, good := checkRig(t)
	for _, c := range []struct {
		change func(*api.GuestSpec, *api.GuestImage)
		class  fault.Class
		text   string
	}{
		{func(g *api.GuestSpec, image *api.GuestImage) { // saved with all of the model, which TCG does not emulate
			g.Cpu, g.Accel = "Skylake-Server", "auto"
			image.Machine = bytes.Replace(image.Machine, []byte(`"qemu64"`), []byte(`"Skylake-Server","cpu_missing":"none"`), 1)
		}, fault.Mismatch, "avx512f"},
		{func(g *api.GuestSpec, _ *api.GuestImage) { g.HugePages = true }, fault.Mismatch, "not on hugetlbfs"},
		{
			func(g *api.GuestSpec, _ *api.GuestImage) { g.Pin, g.Vcpus = true, uint32(runtime.NumCPU()+1) },
			fault.NoSpace, "pin guest g1 on node n1",
		},
	} {
		req := proto.CloneOf(good)
		c.change(req.Create.Guests[0], req.Create.Images[0])
		if _, err := b.check(req); fault.ClassOf(err) != c.class || !strings.Contains(err.Error(), c.text) {
			t.Errorf("%v (%v), want %v with %q", err, fault.ClassOf(err), c.class, c.text)
		}
	}
	b.allRun()
}

func TestCheckpoint_RecordsTheVendorOnlyUnderKVM(t *testing.T) {
	b := newRig(t, 2)
	b.machines[0].accel, b.machines[1].accel = qemu.KVM, qemu.TCG
	info, err := b.agent.Status(t.Context())
	if err != nil || info.GetCpuVendor() == "" {
		t.Fatalf("the node reports the vendor %q, %v", info.GetCpuVendor(), err)
	}
	images := b.checkpoint(2).GetGuests()
	if got := string(images[0].GetMachine()); !strings.Contains(got, `"cpu_vendor":"`+info.GetCpuVendor()+`"`) {
		t.Errorf("under KVM the machine is %s, want the vendor %s", got, info.GetCpuVendor())
	}
	if got := string(images[1].GetMachine()); strings.Contains(got, "cpu_vendor") {
		t.Errorf("under TCG the machine is %s, want no vendor", got)
	}
}
