package capture

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/vmm"
	"fermata/vmm/vmmtest"
)

const (
	diskBytes    = 4 << 20
	scratchBytes = 2 << 20
	clusterBytes = 64 << 10
)

// diskRig is a running fake machine with a disk.
type diskRig struct {
	*testing.T
	machine *vmmtest.Fake
	dir     string // for scratch files
	content []byte // what the guest sees
}

func newDiskRig(t *testing.T) *diskRig {
	r := &diskRig{T: t, dir: t.TempDir(), content: make([]byte, diskBytes)}
	rand.NewChaCha8([32]byte{}).Read(r.content) // never fails
	files := t.TempDir()
	base := filepath.Join(files, "base")
	r.must(os.WriteFile(base, r.content, 0o600))
	var err error
	r.machine, err = vmmtest.NewFake(vmmtest.FakeConfig{
		Name: "g", MemoryPath: filepath.Join(files, "ram"), MemoryBytes: vmmtest.ProgramMemory, ConsolePath: filepath.Join(files, "console"),
		Disks: []vmmtest.Disk{{Name: "data", Base: base}},
	})
	r.must(err)
	t.Cleanup(r.machine.Crash)
	r.must(r.machine.Continue(t.Context()))
	return r
}

func (r *diskRig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// write lets the guest fill a part of its disk with a byte.
func (r *diskRig) write(value byte, off, size int) {
	r.Helper()
	p := bytes.Repeat([]byte{value}, size)
	r.must(r.machine.WriteDisk("data", p, int64(off)))
	copy(r.content[off:], p)
}

func (r *diskRig) disk() *Disk {
	return &Disk{Machine: r.machine, Name: "data", Dir: r.dir, ScratchBytes: scratchBytes}
}

// fix captures the disk and returns its content at the instant.
func (r *diskRig) fix(d *Disk) (Instant, []byte) {
	r.Helper()
	r.must(d.Arm(r.Context(), false))
	if left, err := os.ReadDir(r.dir); err != nil || len(left) > 0 {
		r.Errorf("%v, %v: the scratch file is still there, so it would outlive the agent", left, err)
	}
	r.must(r.machine.Stop(r.Context()))
	instant, err := d.Fix(r.Context(), time.Second, nil)
	r.must(err)
	r.must(r.machine.Continue(r.Context()))
	return instant, bytes.Clone(r.content)
}

// TestDisk_ReadsOneInstant reads a disk that the guest overwrites, and checks what a next capture
// reports as changed.
func TestDisk_ReadsOneInstant(t *testing.T) {
	r := newDiskRig(t)
	r.write(1, 1<<20, 1<<20)
	for round, changed := range []extent.Extent{
		{Len: diskBytes}, // nothing was kept yet
		{Off: 1 << 20, Len: pageBytes},
		{Off: 1<<20 + pageBytes, Len: pageBytes},
	} {
		d := r.disk()
		instant, want := r.fix(d)
		r.write(byte(2+round), 1<<20+round*pageBytes, pageBytes)
		objects, err := instant.Open(t.Context())
		r.must(err)
		if len(objects) != 2 || objects[0].Kind != storage.KindDiskData || objects[1].Kind != storage.KindDiskMap || objects[0].Name != "data" || objects[1].Name != "data" {
			t.Fatalf("objects %+v, want the disk's data and map", objects)
		}
		data := objects[0]
		if own := extent.Of(extent.Extent{Off: 1 << 20, Len: 1 << 20}); !data.Data().Equal(own) || data.Size() != diskBytes {
			t.Errorf("%v of %d bytes, want %v: only what the guest has written", data.Data(), data.Size(), own)
		}
		if got := data.Source.(repository.Tracked).Changed(); !got.Contains(changed) || got.Bytes() > changed.Len+clusterBytes {
			t.Errorf("round %d: %v has changed, want %v and little else", round, got, changed)
		}
		got := make([]byte, 1<<20)
		if _, err := data.ReadAt(got, 1<<20); err != nil || !bytes.Equal(got, want[1<<20:2<<20]) {
			t.Errorf("round %d: the disk differs from its content at the instant: %v", round, err)
		}
		r.must(errors.Join(instant.Whole(t.Context()), instant.Close(), d.Disarm()))
		instant.Keep()
	}
}

// TestDisk_FullScratch checks that a guest that overwrites more than fits into the scratch file makes
// the capture fail, but not its own writes or the next capture.
func TestDisk_FullScratch(t *testing.T) {
	r := newDiskRig(t)
	d := r.disk()
	instant, _ := r.fix(d)
	r.write(1, 0, 2*scratchBytes)
	if err := instant.Whole(t.Context()); !errors.Is(err, vmm.ErrSnapshotBroken) {
		t.Errorf("%v, want ErrSnapshotBroken", err)
	}
	r.must(d.Disarm())
	instant, _ = r.fix(d)
	r.must(errors.Join(instant.Whole(t.Context()), instant.Close()))
}

// TestDisk_KeepsOnlyData checks that writes to parts that are never read need no scratch space.
func TestDisk_KeepsOnlyData(t *testing.T) {
	r := newDiskRig(t)
	r.write(1, 0, scratchBytes/2)
	instant, _ := r.fix(r.disk())
	_, err := instant.Open(t.Context())
	r.must(err)
	r.write(2, 0, diskBytes)
	r.must(errors.Join(instant.Whole(t.Context()), instant.Close()))
}

// TestScratch_LeavesSpace checks that rounds never get all free space together, and that a limit
// applies to each round.
func TestScratch_LeavesSpace(t *testing.T) {
	s := NewScratch(t.TempDir(), 0)
	first, err := s.Reserve()
	if err != nil || first <= 0 {
		t.Fatalf("%d bytes, %v", first, err)
	}
	second, err := s.Reserve()
	if err != nil || second > first*2/3 { // half, unless the free space changes meanwhile
		t.Errorf("the second round got %d bytes, %v, after the first got %d; want half of the rest", second, err, first)
	}
	s.Release(first)
	s.Release(second)
	if s.reserved != 0 {
		t.Errorf("%d bytes are still reserved", s.reserved)
	}
	if n, err := NewScratch(t.TempDir(), pageBytes).Reserve(); err != nil || n != pageBytes {
		t.Errorf("%d bytes, %v, want the limit", n, err)
	}
}
