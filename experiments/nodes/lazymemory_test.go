package nodes

import (
	"bytes"
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/internal/machinetest"
	"fermata/nodeagent"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qemu"
	"fermata/vmm/uffd"
)

// access reads or writes the guest's memory through QEMU's own mapping, so that it faults like the guest.
func (s *single) access(call func(int, []unix.Iovec, []unix.RemoteIovec, uint) (int, error), at int64, p []byte) {
	s.t.Helper()
	state := s.machine()
	var addr uint64
	if len(state.AnonymousMemory) > 0 {
		addr = state.AnonymousMemory[0].Addr
	} else {
		file, err := os.Stat(state.MemoryPath)
		need(s.t, err)
		maps, err := uffd.Mappings(state.PID, file)
		need(s.t, err)
		addr = maps[0].Addr
	}
	local := unix.Iovec{Base: &p[0]}
	local.SetLen(len(p))
	n, err := call(state.PID, []unix.Iovec{local}, []unix.RemoteIovec{{Base: uintptr(addr) + uintptr(at), Len: len(p)}}, 0)
	if err != nil || n != len(p) {
		s.t.Fatalf("access %d bytes of guest memory: %d, %v", len(p), n, err)
	}
}

// restoreAs restores the guest from a live checkpoint, which must happen in one way.
func (s *single) restoreAs(way string, spec *api.GuestSpec, from *api.NodeImage) {
	s.t.Helper()
	from.Guests[0].CapturedLive = true
	s.restoreWith(api.MemoryLoading_MEMORY_LOADING_LAZY, way, spec, from)
}

func (s *single) restoreWith(loading api.MemoryLoading, way string, spec *api.GuestSpec, from *api.NodeImage) {
	s.t.Helper()
	s.epoch++
	load := s.rig.created(s.rigNode, &api.CreateGuestsRequest{
		Fence: s.rig.fence, Cluster: "c", Epoch: s.epoch, Guests: []*api.GuestSpec{spec}, Images: from.Guests,
		Packs: from.Packs, Memory: loading, ShareMemory: way == api.WayShared,
		InPlace: way == api.WayInPlace,
	}).GetLoad()
	if load.GetWay() != way {
		s.t.Fatalf("the guest was restored: %v, want %s", load, way)
	}
	_, err := s.client.ReleaseGuests(s.t.Context(), &api.ReleaseGuestsRequest{Fence: s.rig.fence, Cluster: "c"})
	need(s.t, err)
}

func (s *single) allMemoryOf(image *api.NodeImage) []byte {
	s.t.Helper()
	reader, ref := s.openMemory(image)
	memory, err := reader.ReadBytes(s.t.Context(), ref, ref.Size)
	need(s.t, err)
	return memory
}

func (s *single) missing() uint64 {
	s.t.Helper()
	info, err := s.client.Describe(s.t.Context(), &api.DescribeRequest{})
	need(s.t, err)
	return info.GetGuests()[0].GetMemory().GetMissingBytes()
}

// TestLong_LazyMemory_OfEveryKind restores, captures and rewinds each kind of memory while it arrives, and afterwards.
// A model of the memory above the guest's program says what it must hold. It takes about 1 minute.
func TestLong_LazyMemory_OfEveryKind(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	for _, kind := range []struct {
		name, way string
		memory    qemu.MemoryKind
		huge      bool
		accel     string
	}{
		{"shared", api.WayLazy, qemu.MemoryShared, false, "tcg"},
		{"anonymous", api.WayLazy, qemu.MemoryAnonymous, false, "tcg"},
		{"huge pages", api.WayLazy, qemu.MemoryShared, true, "tcg"},
		{"copy-on-write", api.WayShared, qemu.MemoryShared, false, "tcg"},
		{"copy-on-write under KVM", api.WayShared, qemu.MemoryShared, false, "kvm"},
	} {
		t.Run(kind.name, func(t *testing.T) {
			if kind.accel == "kvm" {
				mustrun.Need(t, mustrun.KVM)
			}
			var huge string
			if kind.huge {
				mustrun.Need(t, mustrun.HugePages)
				huge = machinetest.HugePages(t, 128<<20)
			}
			n := newRig(t).startWith("n1", func(c *nodeagent.Config) {
				if c.GuestMemory, c.LazyBytesPerSecond = kind.memory, 1; kind.huge {
					c.MemoryDir = filepath.Join(huge, "guests")
				}
				if kind.accel == "kvm" { // others may not be allowed to open /dev/kvm
					c.QEMUUser = "root"
				}
			})
			spec := programSpec(t, 36<<20) // the firmware uses the end
			spec.Accel = kind.accel
			tryLazyMemory(n, spec, kind.way)
		})
	}
}

func tryLazyMemory(n *single, spec *api.GuestSpec, way string) {
	const at, page = 12 << 20, 4096
	t, model := n.t, make([]byte, 20<<20)
	write := func(off, size int) {
		t.Helper()
		_, err := rand.Read(model[off:][:size])
		need(t, err)
		n.access(unix.ProcessVMWritev, at+int64(off), model[off:][:size])
	}
	capture := func(what string, req *api.PrepareRoundRequest) *api.NodeImage {
		t.Helper()
		image := n.checkpoint(req)
		if !bytes.Equal(n.allMemoryOf(image)[at:][:len(model)], model) {
			t.Fatalf("the checkpoint %s differs from the model", what)
		}
		return image
	}
	compare := func(what string) {
		t.Helper()
		have := make([]byte, len(model))
		if n.access(unix.ProcessVMReadv, at, have); !bytes.Equal(have, model) {
			t.Fatalf("memory %s differs from the model", what)
		}
	}
	n.create(spec, nil)
	n.awaitSteps()
	n.access(unix.ProcessVMReadv, at, model) // the firmware has left a little
	write(0, 6<<20)
	write(9<<20+page, page) // alone among zeros; the last 8 MiB are only zeros
	first, firstModel := capture("of a new guest", live()), bytes.Clone(model)

	n.rig.destroy()
	n.restoreAs(way, spec, first)
	write(3<<20+5, 10)
	write(9<<20+3*page, 10)
	write(15<<20, 10)
	copy(model, firstModel)
	n.restoreAs(api.WayInPlace, spec, first) // while memory arrives
	write(3<<20+2*page, 10)
	write(9<<20+5*page, 10)
	write(16<<20, 10)
	second, secondModel := capture("while memory arrives", live()), bytes.Clone(model)
	if n.missing() == 0 || !second.Reports[0].BuiltOnRestore {
		t.Errorf("%d bytes are missing after the checkpoint %v", n.missing(), second.Reports[0])
	}
	n.checkpoint(inMode(api.CaptureMode_CAPTURE_MODE_STOP))
	compare("after a checkpoint that has copied it")
	capture("after that", live())

	n.rig.stop(n.name)
	n.cfg.DestroyOn = nil
	n.rig.start(n.name)
	n.restoreAs(way, spec, second)
	n.rig.stop(n.name)
	n.cfg.LazyBytesPerSecond, n.cfg.DestroyOn = 0, context.Canceled
	n.rig.start(n.name)
	write(17<<20, 10)
	capture("by another agent", live())

	n.rig.destroy()
	copy(model, secondModel)
	n.restoreAs(way, spec, second)
	waittest.Until(t, stepBudget, "the end of the job", func() bool {
		jobs, err := filepath.Glob(filepath.Join(n.cfg.StateDir, "guests", "*", "memory-*"))
		return err == nil && len(jobs) == 0
	})
	write(1<<20, 10)
	write(19<<20, 10) // into a hole, which the agent must fill by now
	capture("after memory has arrived", live())
	write(2<<20, 3<<20)
	write(13<<20, 10)
	copy(model, secondModel)
	n.restoreAs(api.WayInPlace, spec, second)
	compare("after a rollback in place")
	write(4<<20, 10)
	audit := live()
	audit.Audit = true
	capture("after a rollback in place", audit)
}
