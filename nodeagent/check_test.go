package nodeagent

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/imageio/vfs/mounttest"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/vmmtest"
)

// checkRig returns a rig whose agent uses a real QEMU, and a request that the agent can carry
// out.
func checkRig(t *testing.T) (*rig, *api.CheckGuestsRequest) {
	t.Helper()
	mustrun.Need(t, mustrun.QEMU)
	b := newRig(t, 1)
	image := b.checkpoint(2)
	dir, err := os.MkdirTemp("/dev/shm", "fermata-check-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	a := b.agent
	a.host.MemoryDir = dir
	if err := os.MkdirAll(a.host.GuestsDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	if a.keeper.QEMU, err = probe.Binary(t.Context(), "", nil); err != nil {
		t.Fatal(err)
	}
	spec := &api.GuestSpec{Name: "g1", Accel: "tcg", Machine: "pc-q35-7.2", Cpu: "qemu64", MemoryBytes: vmmtest.ProgramMemory, Vcpus: 1}
	was, err := qemu.Config{
		Binary: a.cfg.QEMU, Name: spec.Name, Accel: qemu.Accel(spec.Accel), Machine: spec.Machine, CPU: spec.Cpu, MemoryBytes: spec.MemoryBytes, VCPUs: int(spec.Vcpus),
		Dir: a.host.Dir("c", "g1"), MemoryDir: a.host.MemoryPath("c", "g1"), Info: &a.keeper.QEMU, PanicDevice: true,
	}.Preview(t.Context(), 0)
	if err != nil {
		t.Fatal(err)
	}
	if image.Guests[0].Machine, err = json.Marshal(was); err != nil {
		t.Fatal(err)
	}
	req := b.createRequest("c", 3, spec)
	req.Images, req.Packs = image.Guests, image.Packs
	return b, &api.CheckGuestsRequest{Create: req}
}

func (b *rig) check(req *api.CheckGuestsRequest) (checked bool, err error) {
	err = b.agent.keeper.Check(b.t.Context(), req, func(u *api.CheckGuestsUpdate) error {
		checked = checked || u.Checked
		return nil
	})
	return checked, err
}

// TestCheckGuests_FindsWhatCreateWouldMeet checks requests that CreateGuests would refuse, while
// the cluster's present guest keeps running.
func TestCheckGuests_FindsWhatCreateWouldMeet(t *testing.T) {
	b, good := checkRig(t)
	for _, read := range []bool{false, true} {
		good.ReadData = read
		if checked, err := b.check(good); err != nil || !checked {
			t.Fatalf("a request that can be carried out (read data %t): checked %t, %v", read, checked, err)
		}
	}
	// Earlier versions saved machines without a panic device. They are restored without one.
	old := proto.Clone(good).(*api.CheckGuestsRequest)
	machine := old.Create.Images[0].Machine
	if old.Create.Images[0].Machine = bytes.Replace(machine, []byte(`,"pvpanic,id=panic0"`), nil, 1); len(old.Create.Images[0].Machine) == len(machine) {
		t.Errorf("a new machine has no panic device: %s", machine)
	}
	if checked, err := b.check(old); err != nil || !checked {
		t.Errorf("a machine without a panic device: checked %t, %v", checked, err)
	}
	for _, tc := range []struct {
		name  string
		spoil func(*api.CreateGuestsRequest)
		class fault.Class
		text  string
	}{
		{"no memory", func(r *api.CreateGuestsRequest) { r.Guests[0].MemoryBytes = 2 << 30 }, fault.NoSpace, "node n1 has 1024 MiB free"},
		{"unknown machine", func(r *api.CreateGuestsRequest) { r.Guests[0].Machine = "pc-q35-99.0" }, fault.Mismatch, "pc-q35-99.0"},
		{"other processor", func(r *api.CreateGuestsRequest) { r.Guests[0].Cpu = "max" }, fault.Invalid, "cpu model"},
		{"newer QEMU", func(r *api.CreateGuestsRequest) {
			r.Images[0].Machine = []byte(strings.Replace(string(r.Images[0].Machine), `"qemu":"`, `"qemu":"9`, 1))
		}, fault.Mismatch, "here the older"},
		{"damaged fingerprint", func(r *api.CreateGuestsRequest) { r.Images[0].Machine = []byte("{") }, fault.Corrupt, "machine fingerprint"},
		{"one more card", func(r *api.CreateGuestsRequest) {
			r.Guests[0].Nics = []*api.NICSpec{{Name: "net0", Network: "lan", Mac: "02:00:00:00:00:01"}}
		}, fault.Mismatch, "device 1"},
		{"no base image", func(r *api.CreateGuestsRequest) {
			r.Guests[0].Disks = []*api.DiskSpec{{Name: "root", Path: filepath.Join(b.agent.cfg.AllowedPaths[0], "root.img"), Format: "raw", ReadOnly: true}}
		}, fault.Invalid, "root.img"},
		{"no kernel", func(r *api.CreateGuestsRequest) { r.Guests[0].Kernel, r.Images, r.Packs = "/nowhere/vmlinuz", nil, nil }, fault.Invalid, "/nowhere/vmlinuz"},
		{"no bridge", func(r *api.CreateGuestsRequest) { r.Uplinks = []*api.Uplink{{Network: "lan", Bridge: "office"}} }, fault.Mismatch, "no bridge office"},
		{"no packs", func(r *api.CreateGuestsRequest) { r.Packs = nil }, fault.Corrupt, "guest g1"},
		{"no device state", func(r *api.CreateGuestsRequest) { r.Images[0].Objects = r.Images[0].Objects[:0] }, fault.Corrupt, "device state"},
	} {
		req := proto.Clone(good).(*api.CheckGuestsRequest)
		req.ReadData = false
		tc.spoil(req.Create)
		checked, err := b.check(req)
		if fault.ClassOf(err) != tc.class || !strings.Contains(err.Error(), tc.text) || checked {
			t.Errorf("%s: checked %t, %v (%v), want %v with %q", tc.name, checked, err, fault.ClassOf(err), tc.class, tc.text)
		}
	}
	if rec := b.cluster.Record(); rec.Epoch != 1 || !rec.Released || len(b.cluster.Guests()) != 1 {
		t.Errorf("cluster after the check: %+v, %d guests, want it unchanged", rec, len(b.cluster.Guests()))
	}
	b.allRun()
	// A check does not make a cluster known that the node has not heard of.
	other := proto.Clone(good).(*api.CheckGuestsRequest)
	other.Create.Cluster = "d"
	if _, err := b.check(other); err != nil {
		t.Error(err)
	}
	if b.agent.host.Cluster("d") != nil {
		t.Error("the node knows cluster d after a mere check")
	}
}

// TestCheckGuests_ReadsOnRequest damages pages, which only a check that reads them can find.
func TestCheckGuests_ReadsOnRequest(t *testing.T) {
	b, req := checkRig(t)
	for _, p := range req.Create.Packs {
		path := filepath.Join(b.agent.cfg.Repository.Dir, "packs", p[:2], p+".pack")
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for i := len(data) / 8; i < len(data)/4; i++ {
			data[i] ^= 0xff
		}
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	req.ReadData = true
	if _, err := b.check(req); fault.ClassOf(err) != fault.Corrupt {
		t.Errorf("check that reads damaged packs: %v, want class corrupt", err)
	}
}

// TestCheckGuests_CountsSpace checks two guests that fit one by one, but together only if the space
// of the cluster's present guest counts as free.
func TestCheckGuests_CountsSpace(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	const size = vmmtest.ProgramMemory
	for _, kind := range []string{storage.KindBootFile, storage.KindDiskData, storage.KindMemory} {
		t.Run(kind, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			b, req := checkRig(t)
			host, create := b.agent.host, req.Create
			small, ofGuest := host.GuestsDir(), host.Dir
			if kind == storage.KindMemory {
				small, ofGuest = host.MemoryDir, host.MemoryPath
			}
			mounttest.Mount(t, "tmpfs", small, fmt.Sprint("size=", 2*size))

			repo, err := b.agent.storage.Within(t.Context())
			must(err)
			w, err := repo.NewWriter(repository.WriterConfig{Cluster: "c", Epoch: 3, Node: "n1"})
			must(err)
			ones := bytes.NewReader(bytes.Repeat([]byte{1}, size))
			stored, err := w.PutImage(t.Context(), repository.SectionOf(ones, 0, size, extent.Of(extent.Extent{Len: size})), repository.PutOptions{})
			must(err)
			result, err := w.Finish(t.Context())
			must(err)
			first := create.Images[0]
			first.Objects = []*api.ImageObject{storage.Find(first, storage.KindDevices, storage.KindDevices), storage.ObjectOf(kind, "ones", stored.Ref)}
			spec, image := proto.Clone(create.Guests[0]).(*api.GuestSpec), proto.Clone(first).(*api.GuestImage)
			spec.Name, image.Guest = "g2", "g2"
			create.Guests, create.Images, create.Packs = append(create.Guests, spec), append(create.Images, image), append(create.Packs, result.Packs...)

			file, own := filepath.Join(small, "file"), ofGuest("c", "g1")
			must(os.WriteFile(file, []byte{1}, 0o600))
			if checked, err := b.check(req); checked || fault.ClassOf(err) != fault.NoSpace || !strings.Contains(err.Error(), small) {
				t.Errorf("one page is missing: checked %t, %v, want class no-space and %s", checked, err, small)
			}
			must(errors.Join(os.MkdirAll(own, 0o700), os.Rename(file, filepath.Join(own, "file"))))
			if checked, err := b.check(req); !checked || err != nil {
				t.Errorf("the present guest frees that page: checked %t, %v", checked, err)
			}
		})
	}
}
