package lifecycle

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/vmm/qemu"
)

// diskRig restores the disk of a guest from images.
type diskRig struct {
	testing.TB
	keeper *Keeper
	repo   *repository.Repository
	spec   *api.DiskSpec
	epoch  uint64
}

// newDiskRig returns a rig whose disk has a base image with this content.
func newDiskRig(t testing.TB, base []byte) *diskRig {
	t.Helper()
	dir := t.TempDir()
	r := &diskRig{TB: t, keeper: keeperOf(t), spec: &api.DiskSpec{Name: "root", Path: filepath.Join(dir, "base.img"), Format: "raw"}}
	r.keeper.Files = hostfile.NewFiles(hostfile.Rules{Allowed: []string{dir}}, hostfile.AnswerBudget)
	r.keeper.Images = hostfile.NewImages(r.keeper.Files, r.keeper.Host.Journal, func(work func() error) error { return work() })
	var err error
	if r.repo, err = repository.Create(t.Context(), repository.Config{Dir: filepath.Join(dir, "repository")}); err == nil {
		err = os.WriteFile(r.spec.Path, base, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// store stores images of the disk by their kinds, and returns a builder and a check of a guest that
// is restored from them.
func (r *diskRig) store(images map[string]repository.Source) (*builder, *guestCheck) {
	r.Helper()
	r.epoch++
	w, err := r.repo.NewWriter(repository.WriterConfig{Cluster: "c", Epoch: r.epoch, Node: "n1"})
	if err != nil {
		r.Fatal(err)
	}
	saved := &api.GuestImage{Guest: "g1"}
	for kind, src := range images {
		image, err := w.PutImage(r.Context(), src, repository.PutOptions{})
		if err != nil {
			r.Fatal(err)
		}
		saved.Objects = append(saved.Objects, storage.ObjectOf(kind, r.spec.Name, image.Ref))
	}
	result, err := w.Finish(r.Context())
	if err != nil {
		r.Fatal(err)
	}
	reader, err := r.repo.NewReader(r.Context(), result.Packs)
	if err != nil {
		r.Fatal(err)
	}
	g := &guest.Guest{Spec: &api.GuestSpec{Name: "g1", Disks: []*api.DiskSpec{r.spec}}, Dir: r.TempDir()}
	return &builder{keeper: r.keeper, guest: g, image: saved, reader: reader, loading: api.DiskLoading_DISK_LOADING_EAGER, updates: newReporter(nil)},
		&guestCheck{keeper: r.keeper, spec: g.Spec, image: saved, reader: reader, space: &space{state: &fileSystem{}, guests: []string{"g1"}}}
}

// restore restores the disk after a check, and returns what QEMU reads from it and the path of the
// overlay.
func (r *diskRig) restore(images map[string]repository.Source) (content []byte, overlay string) {
	r.Helper()
	b, check := r.store(images)
	if err := check.disks(r.Context()); err != nil {
		r.Errorf("check: %v", err)
	}
	disks, err := b.placeDisks(r.Context())
	r.keeper.Files.CloseDisks(disks)
	if err != nil {
		r.Fatal(err)
	}
	overlay = disks[0].Path
	raw := filepath.Join(r.TempDir(), "raw")
	for _, args := range [][]string{{"check", "-q", "-f", "qcow2", overlay}, {"convert", "-f", "qcow2", "-O", "raw", overlay, raw}} {
		if out, err := exec.Command("qemu-img", args...).CombinedOutput(); err != nil {
			r.Fatalf("qemu-img %s: %v: %s", args, err, out)
		}
	}
	if content, err = os.ReadFile(raw); err != nil {
		r.Fatal(err)
	}
	return content, overlay
}

const clusterBytes = 64 << 10

// changedDisk returns a base image, the content of the guest's disk on top of it, and the parts of
// the disk that the overlay holds.
func changedDisk() (base, now []byte, own extent.Set) {
	base = make([]byte, 6*clusterBytes+512)
	fill(base)
	now = bytes.Clone(base)
	copy(now[clusterBytes+4096:], "changed")
	clear(now[3*clusterBytes : 4*clusterBytes])
	copy(now[6*clusterBytes:], "end")
	return base, now, extent.Of(extent.Extent{Off: clusterBytes + 4096, Len: 4096}, extent.Extent{Off: 3 * clusterBytes, Len: clusterBytes}, extent.Extent{Off: 6 * clusterBytes, Len: 512})
}

// fill fills b with bytes that cannot be compressed.
func fill(b []byte) { _, _ = rand.NewChaCha8([32]byte{}).Read(b) } // never fails

func sourceOf(b []byte, data extent.Set) repository.Source {
	return repository.SectionOf(bytes.NewReader(b), 0, int64(len(b)), data)
}

// TestPlaceDisks_RestoresContent restores a disk from its content, then from the file of its overlay,
// which earlier versions stored.
func TestPlaceDisks_RestoresContent(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	base, now, own := changedDisk()
	size := int64(len(base))
	r := newDiskRig(t, base)
	images := map[string]repository.Source{
		storage.KindDiskData: sourceOf(now, storage.DiskParts(own, size)),
		storage.KindDiskMap:  storage.DiskMap(own, size),
	}
	got, overlay := r.restore(images)
	if !bytes.Equal(got, now) {
		t.Error("the restored disk has other content than the saved one")
	}
	file, err := os.ReadFile(overlay)
	if err != nil {
		t.Fatal(err)
	}
	if got, _ := r.restore(map[string]repository.Source{storage.KindDisk: sourceOf(file, extent.Of(extent.Extent{Len: int64(len(file))}))}); !bytes.Equal(got, now) {
		t.Error("the disk restored from the file of its overlay has other content than the saved one")
	}
	// Data outside the map has no meaning.
	other := make([]byte, size)
	copy(other[2*clusterBytes:], "other")
	images[storage.KindDiskData] = sourceOf(other, extent.Of(extent.Extent{Len: size}))
	images[storage.KindDiskMap] = storage.DiskMap(extent.Set{}, size)
	if got, _ := r.restore(images); !bytes.Equal(got, base) {
		t.Error("a disk without own clusters has other content than its base image")
	}
}

// TestPlaceDisks_Refuses checks that both the check and the restore refuse disks that cannot be
// restored.
func TestPlaceDisks_Refuses(t *testing.T) {
	base, now, own := changedDisk()
	size := int64(len(base))
	r := newDiskRig(t, base)
	data, bitmap := sourceOf(now, storage.DiskParts(own, size)), storage.DiskMap(own, size)
	// Header, refcount table and block, L1 and L2 table, and two clusters of data: the third is zeros.
	const needed = 7 * clusterBytes
	for name, c := range map[string]struct {
		images map[string]repository.Source
		quota  uint64
		class  fault.Class
		says   string
	}{
		"fits":       {map[string]repository.Source{storage.KindDiskData: data, storage.KindDiskMap: bitmap}, needed, fault.None, ""},
		"quota":      {map[string]repository.Source{storage.KindDiskData: data, storage.KindDiskMap: bitmap}, needed - 512, fault.Invalid, "more than its quota"},
		"file":       {map[string]repository.Source{storage.KindDisk: sourceOf(now, extent.Set{})}, 4096, fault.Invalid, "more than its quota"},
		"no header":  {map[string]repository.Source{storage.KindDisk: data}, 0, fault.Corrupt, "invalid qcow2 header"},
		"no map":     {map[string]repository.Source{storage.KindDiskData: data}, 0, fault.Corrupt, "does not contain this disk"},
		"no disk":    {nil, 0, fault.Corrupt, "does not contain this disk"},
		"other size": {map[string]repository.Source{storage.KindDiskData: sourceOf(make([]byte, 4<<20), extent.Set{}), storage.KindDiskMap: bitmap}, 0, fault.Corrupt, "the map of the disk has"},
		"large map":  {map[string]repository.Source{storage.KindDiskData: data, storage.KindDiskMap: sourceOf(now, extent.Set{})}, 0, fault.Corrupt, "want 1"},
	} {
		r.spec.QuotaBytes = c.quota
		b, check := r.store(c.images)
		found := check.disks(t.Context())
		if fault.ClassOf(found) != c.class || found != nil && !strings.Contains(found.Error(), c.says) {
			t.Errorf("%s: check found %v, want class %s and %q", name, found, c.class, c.says)
		}
		disks, err := b.placeDisks(t.Context())
		r.keeper.Files.CloseDisks(disks)
		if name != "file" && fault.ClassOf(err) != c.class { // what is not an overlay is refused first
			t.Errorf("%s: restored with error %v, want class %s", name, err, c.class)
		}
	}
}

// TestSpace_CountsWhatARestoreWrites checks a disk whose overlay has holes. They must not count, or
// the check would refuse a disk that fits.
func TestSpace_CountsWhatARestoreWrites(t *testing.T) {
	const size = 8 << 20
	now := make([]byte, size)
	for off := 0; off < size; off += clusterBytes {
		now[off] = 1
	}
	whole := extent.Of(extent.Extent{Len: size})
	r := newDiskRig(t, now)
	needed := func(images map[string]repository.Source, read bool) (*builder, int64) {
		b, check := r.store(images)
		depths := []pages.Depth{map[bool]pages.Depth{false: pages.Trees, true: pages.AllPages}[read]}
		if err := errors.Join(check.disks(t.Context()), check.keeper.checkImages(t.Context(), check.reader, []*api.GuestImage{check.image}, depths, check.space, func(*api.CheckGuestsUpdate) error { return nil })); err != nil {
			t.Fatal(err)
		}
		return b, check.space.state.needed.Load()
	}
	const data, tables = size / clusterBytes * 4096, 5
	for _, read := range []bool{false, true} {
		b, got := needed(map[string]repository.Source{storage.KindDiskData: sourceOf(now, whole), storage.KindDiskMap: storage.DiskMap(whole, size)}, read)
		if want := int64(data + tables*clusterBytes); got != want {
			t.Errorf("content (read data %t): counted %d bytes, want %d", read, got, want)
		}
		disks, err := b.placeDisks(t.Context())
		r.keeper.Files.CloseDisks(disks)
		if err != nil {
			t.Fatal(err)
		}
		file, err := os.ReadFile(disks[0].Path)
		if err != nil {
			t.Fatal(err)
		}
		_, got = needed(map[string]repository.Source{storage.KindDisk: sourceOf(file, extent.Of(extent.Extent{Len: int64(len(file))}))}, read)
		if want := int64(data + tables*4096); got != want { // only the first page of each table has entries
			t.Errorf("file (read data %t): counted %d bytes, want %d", read, got, want)
		}
	}
}

// BenchmarkPlaceDisks restores a disk of 256 MiB that the guest has written completely, from its content
// and from the file of its overlay.
func BenchmarkPlaceDisks(b *testing.B) {
	const size = 256 << 20
	data := make([]byte, size)
	fill(data)
	whole := extent.Of(extent.Extent{Len: size})
	r := newDiskRig(b, nil)
	if err := os.Truncate(r.spec.Path, size); err != nil {
		b.Fatal(err)
	}
	content, _ := r.store(map[string]repository.Source{storage.KindDiskData: sourceOf(data, whole), storage.KindDiskMap: storage.DiskMap(whole, size)})
	place := func(b *testing.B, from *builder) string {
		disks, err := from.placeDisks(b.Context())
		r.keeper.Files.CloseDisks(disks)
		if err != nil {
			b.Fatal(err)
		}
		return disks[0].Path
	}
	overlay, err := os.ReadFile(place(b, content))
	if err != nil {
		b.Fatal(err)
	}
	file, _ := r.store(map[string]repository.Source{storage.KindDisk: sourceOf(overlay, extent.Of(extent.Extent{Len: int64(len(overlay))}))})
	for name, from := range map[string]*builder{"content": content, "file": file} {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(size)
			for b.Loop() {
				b.StopTimer()
				if err := os.RemoveAll(hostfile.OverlayPath(from.guest.Dir, r.spec.Name)); err != nil {
					b.Fatal(err)
				}
				b.StartTimer()
				place(b, from)
			}
		})
	}
}

// TestDiskOf_ErrorPolicyReachesQEMU follows werror and rerror from a specification to the argument of
// the disk's device. QEMU's defaults must not appear, because older checkpoints lack them.
func TestDiskOf_ErrorPolicyReachesQEMU(t *testing.T) {
	k, g := keeperOf(t), &guest.Guest{Spec: &api.GuestSpec{Name: "g1", Machine: "pc-q35-7.2"}}
	for _, c := range []struct{ werror, rerror, want string }{
		{"", "", ""},
		{"enospc", "report", ""},
		{"report", "", ",werror=report"},
		{"", "stop", ",rerror=stop"},
		{"stop", "stop", ",werror=stop,rerror=stop"},
	} {
		disk := diskOf(g, &api.DiskSpec{Name: "root", Werror: c.werror, Rerror: c.rerror})
		d, err := k.machineConfig(g, []qemu.Disk{disk}, nil, "").Fingerprint(k.QEMU)
		if err != nil {
			t.Fatal(err)
		}
		if got := regexp.MustCompile(`,[wr]error=\w*`).FindAllString(strings.Join(d.Devices, " "), -1); strings.Join(got, "") != c.want {
			t.Errorf("werror %q, rerror %q: devices %q, want the options %q", c.werror, c.rerror, d.Devices, c.want)
		}
	}
}

// A guest whose faster way of loading has failed places its disks again, and must still be able to take checkpoints.
func TestPlaceDisks_AgainKeepsEachBaseOnce(t *testing.T) {
	r := newDiskRig(t, bytes.Repeat([]byte{1}, 1<<20))
	r.spec.ReadOnly = true
	b, _ := r.store(nil)
	g, images := b.guest, r.keeper.Images
	var err error
	if err = r.keeper.Host.Journal.PutGuest(journal.Guest{Cluster: "c", Name: "g1"}); err == nil {
		b.image.Files, err = images.Below(t.Context(), "c", "g1", g.Spec.Disks, new(hostfile.Bases))
	}
	if err != nil {
		t.Fatal(err)
	}
	for attempt := range 2 {
		disks, err := b.placeDisks(t.Context())
		if r.keeper.Files.CloseDisks(disks); err != nil {
			t.Fatal(err)
		}
		if below, err := images.Below(t.Context(), "c", "g1", g.Spec.Disks, &g.Bases); err != nil || len(below) != 1 {
			t.Errorf("after attempt %d, the bases are %v, %v; want one", attempt+1, below, err)
		}
	}
}
