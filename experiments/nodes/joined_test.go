package nodes

import (
	"bytes"
	"context"
	"crypto/rand"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/nodeagent"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qemu"
	"fermata/vmm/uffd"
)

func TestLazyMemory_GetsHugePages(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.UFFD, mustrun.HugePages)
	const at, size = 12 << 20, 64 << 20
	n := newRig(t).startWith("n1", func(c *nodeagent.Config) { c.GuestMemory = qemu.MemoryAnonymous })
	spec, model := programSpec(t, 128<<20), make([]byte, size)
	_, err := rand.Read(model)
	need(t, err)
	n.create(spec, nil)
	n.awaitSteps()
	n.access(unix.ProcessVMWritev, at, model)
	from := n.checkpoint(live())
	from.Guests[0].CapturedLive = true
	capture := func(when string, req *api.PrepareRoundRequest) *api.NodeImage {
		t.Helper()
		model[5]++
		n.access(unix.ProcessVMWritev, at+5, model[5:6])
		image := n.checkpoint(req)
		if !bytes.Equal(n.allMemoryOf(image)[at:][:size], model) {
			t.Fatalf("the checkpoint %s differs from the model", when)
		}
		return image
	}
	wantHuge := func(when string) *api.GuestReport {
		t.Helper()
		waittest.Until(t, stepBudget, "huge pages "+when, func() bool {
			huge, err := uffd.HugeBytes(n.machine().PID, uffd.Range{Addr: n.ram().Addr, Len: n.ram().Size})
			if need(t, err); huge > 96<<20 {
				t.Fatalf("%d bytes are on huge pages %s, so holes were filled", huge, when)
			}
			return huge >= size
		})
		return capture(when, live()).Reports[0]
	}

	n.rig.destroy()
	n.restoreWith(api.MemoryLoading_MEMORY_LOADING_AUTO, api.WayLazy, spec, from)
	copied := capture("in stop mode", inMode(api.CaptureMode_CAPTURE_MODE_STOP))
	report := wantHuge("after a default restart")
	var fs unix.Statfs_t
	need(t, unix.Statfs(n.cfg.StateDir, &fs))
	copies := fs.Type == unix.EXT4_SUPER_MAGIC || fs.Type == unix.TMPFS_MAGIC // see joiner.mayPin
	if copies && report.TakenBytes >= size/2 {
		t.Errorf("the first live checkpoint has read %d bytes, want only what was written", report.TakenBytes)
	}

	n.rig.destroy()
	n.restoreWith(api.MemoryLoading_MEMORY_LOADING_AUTO, api.WayLazy, spec, copied)
	capture("in stop mode, without a tracker", inMode(api.CaptureMode_CAPTURE_MODE_STOP))
	wantHuge("after a restart from a checkpoint in stop mode")

	n.rig.stop(n.name)
	n.cfg.LazyBytesPerSecond, n.cfg.DestroyOn = 1, nil
	n.rig.start(n.name)
	n.restoreAs(api.WayLazy, spec, from)
	n.rig.stop(n.name)
	n.cfg.LazyBytesPerSecond, n.cfg.DestroyOn = 0, context.Canceled
	n.rig.start(n.name)
	wantHuge("under the next agent, which tracks no writes")
}
