package nodes

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"fermata/nodeagent"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
	"fermata/vmm/qemu"
)

// restartLive restores the guest as a coordinator does from a live checkpoint.
func (s *single) restartLive(spec *api.GuestSpec, image *api.NodeImage, epoch uint64) {
	s.t.Helper()
	s.rig.destroy()
	s.epoch, image.Guests[0].CapturedLive = epoch, true
	s.create(spec, image)
	s.awaitSteps()
}

// TestRestart_FirstCheckpointIsIncremental goes through generations of restart and checkpoint, each on the other
// node. The guest checks the memory that it writes, and audits compare the rest.
func TestRestart_FirstCheckpointIsIncremental(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	const at = 12 << 20
	r := newRig(t)
	nodes := []*single{
		r.startWith("n1", func(c *nodeagent.Config) { c.GuestMemory = qemu.MemoryShared }),
		r.startWith("n2", func(c *nodeagent.Config) { c.GuestMemory = qemu.MemoryAnonymous }),
	}
	spec, ballast := programSpec(t, 64<<20), make([]byte, 48<<20)
	_, err := rand.Read(ballast)
	need(t, err)
	n := nodes[0]
	n.create(spec, nil)
	n.awaitSteps()
	n.poke(at, ballast)
	image := n.checkpoint(live())
	full := image.Reports[0]

	for generation := 1; generation <= 6; generation++ {
		from := n
		n = nodes[generation%2]
		n.restartLive(spec, image, from.epoch)
		req := live()
		req.Audit = generation > 4
		if generation == 3 { // the baseline must outlast a round that is aborted
			n.cut(live())
			n.finish(false)
		}
		image = n.checkpoint(req)
		report := image.Reports[0]
		if report.BuiltOnRestore == req.Audit || !req.Audit && report.TakenBytes > full.TakenBytes-uint64(len(ballast)) {
			t.Errorf("generation %d has read %d bytes, and the first checkpoint %d: %v",
				generation, report.TakenBytes, full.TakenBytes, report)
		}
		if report.NonZeroBytes < uint64(len(ballast)) || !bytes.HasPrefix(ballast, n.memoryOf(image)[at:]) {
			t.Fatalf("generation %d lacks memory that the guest has not changed", generation)
		}
	}
}

// A restored guest is the last copy of its memory if the repository loses the checkpoint.
func TestRestart_FirstCheckpointOutlastsItsOrigin(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	const at = 12 << 20
	r := newRig(t)
	n := r.startWith("n1", func(*nodeagent.Config) {})
	spec := programSpec(t, 32<<20)
	n.create(spec, nil)
	n.awaitSteps()
	n.poke(at, []byte{7})
	n.restartLive(spec, n.checkpoint(live()), n.epoch+1)
	packs, err := filepath.Glob(filepath.Join(r.repo, "packs", "*", "*.pack"))
	if err != nil || len(packs) == 0 {
		t.Fatalf("packs %v, %v", packs, err)
	}
	for _, pack := range packs {
		need(t, os.Remove(pack))
	}
	image := n.checkpoint(live())
	if image.Reports[0].BuiltOnRestore || n.memoryOf(image)[at] != 7 {
		t.Errorf("the checkpoint relies on packs that are gone: %v", image.Reports[0])
	}
}
