package hostfile

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/imageio/basefile"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// imagesOn returns the Images of a new node with one guest, g1 of cluster c.
func imagesOn(t *testing.T, rules Rules) *Images {
	j := openJournal(t)
	if err := j.PutGuest(journal.Guest{Cluster: "c", Name: "g1"}); err != nil {
		t.Fatal(err)
	}
	m := NewImages(NewFiles(rules, AnswerBudget), j, func(work func() error) error { return work() })
	m.digests.settled = 0
	return m
}

// filled writes a file of 16 pages, and its directory.
func filled(t *testing.T, path string, value byte) basefile.File {
	content := bytes.Repeat([]byte{value}, 16<<12)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return basefile.File{Size: int64(len(content)), SHA256: sha256.Sum256(content), Path: path}
}

func TestOpenDisk_FindsAChainByContent(t *testing.T) {
	there, here := t.TempDir(), t.TempDir()
	base := filled(t, there+"/base.img", 1)
	disks := []*api.DiskSpec{{Name: "root", Path: makeImage(t, there, "top.qcow2", "raw", base.Path), Format: "qcow2"}}
	files, err := imagesOn(t, Rules{Allowed: []string{there}}).Below(t.Context(), "c", "g1", disks, &Bases{})
	if err == nil {
		err = os.Rename(disks[0].Path, here+"/renamed")
	}
	if err != nil {
		t.Fatal(err)
	}
	m := imagesOn(t, Rules{Allowed: []string{here}, Reserved: []string{here + "/state"}})
	var bases Bases
	open := func() error {
		chain, err := m.OpenDisk(t.Context(), &api.GuestImage{Files: files}, disks[0], &bases)
		m.files.CloseChain(chain)
		return err
	}
	filled(t, here+"/other/base.img", 2)
	filled(t, here+"/state/base.img", 1)
	if err := os.Symlink(base.Path, here+"/base.img"); err != nil {
		t.Fatal(err)
	}
	if err := open(); err == nil || !strings.Contains(err.Error(), base.Path) || m.Find(t.Context(), base) == nil {
		t.Fatalf("%v, want a refusal that names %s: the rules allow no copy of it", err, base.Path)
	}
	found := filled(t, here+"/a/b/golden", 1)
	if err := open(); err != nil {
		t.Fatal(err)
	}
	if now, err := m.Below(t.Context(), "c", "g1", disks, &bases); err != nil || now[1].Path != found.Path {
		t.Fatalf("the next checkpoint lists %v, %v, want %s", now, err, found.Path)
	}
	// A copy does not help a guest whose own file has changed.
	filled(t, here+"/copy", 1)
	if err := os.Rename(here+"/other/base.img", found.Path); err != nil {
		t.Fatal(err)
	}
	if _, err := m.Below(t.Context(), "c", "g1", disks, &bases); fault.ClassOf(err) != fault.Mismatch {
		t.Errorf("checkpoint: %v, want class mismatch", err)
	}
	if _, err := m.Open(t.Context(), base); err == nil {
		t.Error("Open accepts a file that was replaced")
	}
}

func TestTables_EvictOnlyUnusedOnes(t *testing.T) {
	dir := t.TempDir()
	m := imagesOn(t, Rules{Allowed: []string{dir}})
	a, b, c := filled(t, dir+"/a", 1), filled(t, dir+"/b", 2), filled(t, dir+"/c", 3)
	tables, short := m.Tables(), ""
	tables.Limit, tables.Short = 16*basefile.PageCost, func(path string) { short += path }
	tables.InUse = func() []basefile.File { return []basefile.File{b} }
	for _, f := range []basefile.File{a, b, c} {
		if err := m.scan(t.Context(), f); err != nil {
			t.Fatal(err)
		}
	}
	if tables.Of(a) != nil || tables.Of(b).Bytes() != tables.Limit || tables.Bytes() != tables.Limit || short != c.Path {
		t.Errorf("tables of %d bytes, no room for %q; want only that of b, and no room for c", tables.Bytes(), short)
	}
}

// TestFind_ImportedFileDespiteTheLimits hides a file behind more files of its old name and its size than a search
// reads, and then behind more names than it lists.
func TestFind_ImportedFileDespiteTheLimits(t *testing.T) {
	for name, crowded := range map[string]bool{"reads": false, "names": true} {
		t.Run(name, func(t *testing.T) {
			cache, bases := t.TempDir(), t.TempDir()
			want := filled(t, cache+"/gone/root", 100)
			for i := range byte(maxSearchReads + 1) {
				filled(t, fmt.Sprintf("%s/%d/root", cache, i), i)
				filled(t, filepath.Join(bases, fmt.Sprint(i)), i)
			}
			allowed := []string{cache, filepath.Dir(bases)}
			if crowded {
				crowd := t.TempDir()
				for i := range maxSearchEntries / 4 {
					if err := os.Link(cache+"/0/root", filepath.Join(crowd, fmt.Sprint(i))); err != nil {
						t.Fatal(err)
					}
				}
				allowed = []string{cache}
				for i := range 4 {
					allowed = append(allowed, filepath.Join(t.TempDir(), fmt.Sprint(i)))
					if err := os.Symlink(crowd, allowed[i+1]); err != nil {
						t.Fatal(err)
					}
				}
				allowed = append(allowed, bases)
			}
			imported := filepath.Join(bases, want.ContentName())
			if err := os.Rename(want.Path, imported); err != nil {
				t.Fatal(err)
			}
			path, err := imagesOn(t, Rules{Allowed: allowed}).find(t.Context(), want, want.Path)
			if err != nil || path != imported {
				t.Errorf("%q, %v, want %s", path, err, imported)
			}
		})
	}
}
