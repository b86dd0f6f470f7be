package nodeagent

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/imageio/basefile"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// The file that a guest has in its page cache, and its address there.
const (
	cachedBytes = 64 * pageBytes
	cachedAt    = 8 * mib
)

func fileVersion(n byte) []byte {
	content := make([]byte, cachedBytes)
	_, _ = rand.NewChaCha8([32]byte{n}).Read(content)
	return content
}

func (b *rig) need(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// overwrite writes to a file in place.
func (b *rig) overwrite(path string, content []byte, off int64) {
	b.t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	b.need(err)
	defer f.Close()
	_, err = f.WriteAt(content, off)
	b.need(err)
}

// cache puts a version of the file into a guest's memory.
func (b *rig) cache(i int, version byte) {
	b.overwrite(b.machines[i].Memory()[0].Path, fileVersion(version), cachedAt)
}

// restoredCache reads the file from the memory of a guest's image.
func (b *rig) restoredCache(image *api.NodeImage, i int) ([]byte, error) {
	ref, err := storage.RefOf(storage.Find(image.Guests[i], storage.KindMemory, b.machines[i].Memory()[0].Name))
	b.need(err)
	repo, err := b.agent.storage.Within(b.t.Context())
	b.need(err)
	reader, err := repo.NewReader(b.t.Context(), image.Packs)
	b.need(err)
	memory, err := reader.ReadHead(b.t.Context(), ref, cachedAt+cachedBytes)
	if err != nil {
		return nil, err
	}
	return memory[cachedAt:], nil
}

// TestStaleBlocks rewrites a cached file in place at each moment of a round. The guest does that in its
// cache, on its disk or in both, and somebody else in the base image.
func TestStaleBlocks(t *testing.T) {
	moments := []string{"before the cut", "before it is stored", "afterwards"}
	for _, where := range []string{"cache", "disk", "cache and disk", "base"} {
		for when, moment := range moments {
			t.Run(where+" "+moment, func(t *testing.T) { staleBlocks(t, where, when) })
		}
	}
}

func staleBlocks(t *testing.T, where string, when int) {
	b := newRig(t, 1)
	base := b.cluster.Guests()[0].Spec.Disks[0].Path
	b.need(os.Truncate(base, mib)) // a new file is hashed again at each check
	b.overwrite(base, fileVersion(1), 0)
	g := b.cluster.Guests()[0]
	b.need(b.agent.rounds.Images.Learn(t.Context(), "c", g.Spec, &g.Bases)) // as after its creation
	b.cache(0, 1)
	b.need(b.machines[0].WriteDisk("data", fileVersion(1), 0))
	rewrite := func(now int) {
		if now == when && strings.Contains(where, "cache") {
			b.cache(0, 2)
		}
		if now == when && strings.Contains(where, "disk") {
			b.need(b.machines[0].WriteDisk("data", fileVersion(2), 0))
		}
		if now == when && where == "base" {
			b.overwrite(base, fileVersion(2), 0)
		}
	}
	var image *api.NodeImage
	var cached []byte
	rewrite(0)
	_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: b.round(3), Nodes: []string{"n1"}, PauseBudgetMs: uint64(stepBudget.Milliseconds())})
	if err == nil {
		_, err = b.agent.CutRound(t.Context(), &api.CutRoundRequest{Round: b.round(3)})
		b.need(err)
		rewrite(1)
		image, err = b.persist(3)
	}
	b.finish(3, err == nil)
	if err == nil {
		rewrite(2)
		cached, err = b.restoredCache(image, 0)
	}
	if where == "base" {
		if fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), base) {
			t.Fatalf("%v, want class mismatch naming %s", err, base)
		}
		if b.overwrite(base, fileVersion(1), 0); when < 2 {
			image = b.checkpoint(4)
		}
		cached, err = b.restoredCache(image, 0)
	}
	b.need(err)
	for place, got := range map[string][]byte{"cache": cached, "disk": b.storedDisk(image, 0)[:cachedBytes]} {
		want := fileVersion(1)
		if when == 0 && strings.Contains(where, place) {
			want = fileVersion(2)
		}
		if !bytes.Equal(got, want) {
			t.Errorf("the restored %s differs from that at the cut", place)
		}
	}
}

// wantOnDisk takes a checkpoint, which must find so many copies of the file in the first guest's
// memory that are also on disks.
func (b *rig) wantOnDisk(epoch uint64, what string, copies uint64) {
	b.t.Helper()
	if got := b.checkpoint(epoch).Reports[0].MemoryOnDiskBytes; got != copies*cachedBytes {
		b.t.Errorf("%s: %d bytes of memory on disks, want %d", what, got, copies*cachedBytes)
	}
}

// wantStored checks whether the repository itself holds a version of the file.
func (b *rig) wantStored(version byte, want bool) {
	b.t.Helper()
	repo, err := b.agent.storage.Within(b.t.Context())
	b.need(err)
	w, err := repo.NewWriter(repository.WriterConfig{Cluster: "probe", Node: "n1"})
	b.need(err)
	if got, err := w.Has(b.t.Context(), sha256.Sum256(fileVersion(version)[:pageBytes])); err != nil || got != want {
		b.t.Errorf("version %d is stored: %t, %v, want %t", version, got, err, want)
	}
	b.need(w.Abort())
}

func TestRounds_MemoryOnDisksIsCounted(t *testing.T) {
	b := newRig(t, 2)
	b.overwrite(b.cluster.Guests()[1].Spec.Disks[0].Path, fileVersion(1), mib)
	b.checkpoint(2)
	b.cache(0, 1)
	b.wantOnDisk(3, "in the base image of another guest", 1)
	b.wantStored(1, false)
	b.cache(0, 2)
	b.need(b.machines[1].WriteDisk("data", fileVersion(2), 0))
	b.wantOnDisk(4, "in its overlay", 1)
	b.cache(0, 3)
	b.wantOnDisk(5, "on no disk", 0)
	b.cache(0, 2)
	b.wantOnDisk(6, "in a block that an earlier round has read", 1)
	b.need(b.machines[1].WriteDisk("data", fileVersion(3), 0))
	b.overwrite(b.machines[0].Memory()[0].Path, []byte{1}, cachedAt+cachedBytes)
	b.wantOnDisk(7, "in a block that was overwritten", 0)
}

// TestRounds_ReferToBaseImagesOfOtherNodes lets a guest cache a file from the base image of a guest
// on another node, as the client of a file server does.
func TestRounds_ReferToBaseImagesOfOtherNodes(t *testing.T) {
	for _, inCluster := range []uint64{0, 1} {
		b := newRig(t, 1)
		content := fileVersion(1)
		f := basefile.File{Size: cachedBytes, SHA256: sha256.Sum256(content), Path: filepath.Join(t.TempDir(), "served.img")}
		b.overwrite(f.Path, content, 0)
		info, err := os.Stat(f.Path)
		b.need(err)
		scanner := basefile.Scanner{Reserve: func(int64) bool { return true }}
		scanner.Add(content)
		table, _ := scanner.Table()

		repo, err := repository.Open(t.Context(), repository.Config{Dir: b.agent.cfg.Repository.Dir})
		b.need(err)
		cluster := []string{"another", "c"}[inCluster]
		w, err := repo.NewWriter(repository.WriterConfig{Cluster: cluster, Epoch: 2, Node: "n2"})
		b.need(err)
		w.Refer([]basefile.Known{{File: f, Table: table}})
		_, err = w.PutImage(t.Context(), repository.SectionOf(bytes.NewReader(content), 0, f.Size, extent.Of(extent.Extent{Len: f.Size})), repository.PutOptions{Refer: true})
		b.need(err)
		result, err := w.Finish(t.Context())
		b.need(err)
		b.checkpoint(2)
		b.need(repo.Commit(t.Context(), &manifest.Manifest{Cluster: cluster, Epoch: 2, Packs: result.Packs, Guests: []manifest.Guest{{
			Name: "server", Files: []manifest.File{{Path: f.Path, SizeBytes: cachedBytes, ModifiedUnixNS: info.ModTime().UnixNano(), SHA256: fmt.Sprintf("%x", f.SHA256)}},
		}}}))
		b.cache(0, 1)
		b.wantOnDisk(3, "in a base image of cluster "+cluster, inCluster)
		b.wantStored(1, inCluster == 0)
		if got, err := b.restoredCache(b.checkpoint(4), 0); err != nil || !bytes.Equal(got, content) {
			t.Errorf("restore: %v, or wrong bytes", err)
		}
	}
}

func TestRounds_UnchangedReferencesAreNotReadAgain(t *testing.T) {
	b := newRig(t, 1)
	b.overwrite(b.cluster.Guests()[0].Spec.Disks[0].Path, fileVersion(1), 4*mib)
	b.need(b.machines[0].WriteDisk("data", fileVersion(1), 0))
	b.checkpoint(2)
	b.writeDisk(0, 1, mib, 64<<10) // in the same leaf
	image := b.checkpoint(3)
	if read := image.Reports[0].DiskReadBytes; read >= cachedBytes || !bytes.HasPrefix(b.storedDisk(image, 0), fileVersion(1)) {
		t.Errorf("read %d bytes, want only those that were written; or the disk differs", read)
	}
}
