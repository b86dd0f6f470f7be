package repository_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/imageio/basefile"
	"fermata/imageio/damage"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/prune"
	. "fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/seal"
	"fermata/imageio/transfer"
	"fermata/imageio/vfs"
)

// referring is a repository, a base image, and memory with 30 pages of that image and 2 others.
type referring struct {
	*testing.T
	cfg     Config
	r       *Repository
	base    basefile.Known
	content []byte
	memory  []byte
}

func newReferring(t *testing.T, key *seal.Key) *referring {
	const page = object.PageBytes
	all := make([]byte, 202*page+100)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(all)
	f := &referring{T: t, cfg: smallConfig(newCrashFS(t, 1)), content: all[2*page:]}
	clear(f.content[3*page : 5*page])
	f.memory = slices.Concat(f.content[50*page:70*page], all[:2*page], f.content[:12*page])
	f.cfg.Key = key
	f.r, f.base = mustCreate(t, f.cfg), f.file(f.content)
	return f
}

func (f *referring) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *referring) file(content []byte) basefile.Known {
	path := filepath.Join(f.TempDir(), "golden.img")
	f.must(os.WriteFile(path, content, 0o600))
	s := basefile.Scanner{Reserve: func(int64) bool { return true }}
	s.Add(content)
	table, _ := s.Table()
	return basefile.Known{File: basefile.File{Size: int64(len(content)), SHA256: sha256.Sum256(content), Path: path}, Table: table}
}

// commit takes a checkpoint that may refer to bases.
func (f *referring) commit(epoch uint64, before *Image, bases ...basefile.Known) (*Image, Result) {
	f.Helper()
	w, err := f.r.NewWriter(WriterConfig{Cluster: "web", Epoch: epoch, Node: "n1"})
	f.must(err)
	w.Refer(bases)
	size := int64(len(f.memory))
	img, err := w.PutImage(f.Context(), SectionOf(bytes.NewReader(f.memory), 0, size, extent.Of(extent.Extent{Len: size})),
		PutOptions{Refer: true, Prefer: []basefile.File{f.base.File}, Base: before, Fingerprint: true})
	f.must(err)
	res, err := w.Finish(f.Context())
	f.must(err)
	f.must(f.r.Commit(f.Context(), &manifest.Manifest{Cluster: "web", Epoch: epoch, CreatedUnixNS: int64(epoch), Packs: res.Packs,
		Guests: []manifest.Guest{{Name: "a", Objects: []manifest.Object{{Kind: manifest.KindMemory, Name: "ram0", ID: img.Ref.ID, SizeBytes: uint64(size)}}}}}))
	return img, res
}

func (f *referring) restores(r *Repository, epoch uint64) {
	f.Helper()
	wantRestore(f, r, epoch, map[string][]byte{"a": f.memory})
}

func TestRefer_StoresOnlyOtherPages(t *testing.T) {
	f := newReferring(t, nil)
	first, res := f.commit(1, nil, f.base)
	if res.NewUniqueBytes != 2*object.PageBytes {
		t.Errorf("stored %d bytes of pages, want 2 pages", res.NewUniqueBytes)
	}
	f.commit(2, first) // inherits the references with the leaf
	f.restores(f.r, 2)

	f.r = mustOpen(t, f.cfg, 2) // another node, which has not read the file
	table, err := f.r.TableOf(t.Context(), f.base.File, 1<<20)
	f.must(err)
	if _, res := f.commit(3, nil, basefile.Known{File: f.base.File, Table: table}); res.NewPacks != 0 {
		t.Errorf("another node wrote %d packs, want none", res.NewPacks)
	}
	plan, err := prune.NewPlan(t.Context(), f.r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 0.9})
	f.must(err)
	if report, err := plan.Execute(t.Context()); err != nil || report.Deleted != 2 || report.Compacted != 0 || plan.NoCompaction != "" {
		t.Errorf("prune: %+v, %v, %q, want two deletions and nothing to compact", report, err, plan.NoCompaction)
	}
	f.restores(f.r, 3)
}

// TestRefer_OthersDoNotDependOnTheFile stores the same image again, all of whose tree nodes the
// repository has, and copies and exports it.
func TestRefer_OthersDoNotDependOnTheFile(t *testing.T) {
	f := newReferring(t, nil)
	f.commit(1, nil, f.base)
	copied, imported := mustCreate(t, smallConfig(newCrashFS(t, 2))), mustCreate(t, smallConfig(newCrashFS(t, 3)))
	_, err := transfer.Copy(t.Context(), f.r, copied, "web", 1, func(_, _ int64) {})
	f.must(err)
	var export bytes.Buffer
	f.must(transfer.Export(t.Context(), f.r, "web", 1, &export, transfer.ExportOptions{}))
	f.r = mustOpen(t, f.cfg, 2)
	f.commit(2, nil)
	f.must(os.Remove(f.base.File.Path))
	_, _, err = transfer.Import(t.Context(), imported, &export, transfer.ImportOptions{})
	f.must(err)
	f.restores(f.r, 2)
	f.restores(copied, 1)
	f.restores(imported, 1)
}

func TestRefer_UnusableFileIsNamedAndIsNoDamage(t *testing.T) {
	for name, replace := range map[string]func(path string, content []byte) error{
		"missing":   func(string, []byte) error { return nil },
		"pipe":      func(path string, _ []byte) error { return syscall.Mkfifo(path, 0o600) },
		"device":    func(path string, _ []byte) error { return os.Symlink("/dev/zero", path) },
		"truncated": func(path string, content []byte) error { return os.WriteFile(path, content[:5000], 0o600) },
		"one bit": func(path string, content []byte) error {
			content[66*object.PageBytes+9] ^= 1
			return os.WriteFile(path, content, 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newReferring(t, nil)
			f.commit(1, nil, f.base)
			path := f.base.File.Path
			f.must(os.Rename(path, path+".moved"))
			f.must(replace(path, bytes.Clone(f.content)))
			_, err := restore(t.Context(), f.r, 1)
			for _, err := range []error{err, transfer.Export(t.Context(), f.r, "web", 1, io.Discard, transfer.ExportOptions{})} {
				if !errors.Is(err, basefile.ErrUnusable) || damage.Shows(err) || !strings.Contains(err.Error(), path) {
					t.Errorf("%v, want ErrUnusable with %s", err, path)
				}
			}
			check := func(r *Repository, unverified int) {
				t.Helper()
				report, err := scrub.Check(t.Context(), r, scrub.CheckOptions{ReadData: true})
				if err != nil || len(report.Damage) != 0 || len(report.Unverified) != unverified ||
					report.BaseChanged != (unverified > 0 && (name == "truncated" || name == "one bit")) {
					t.Errorf("check: %+v, %v, want no damage and %d unverified files", report, err, unverified)
				}
			}
			check(f.r, 1)
			if known, err := f.r.KnownDamage(t.Context(), "web", 1); known != nil || err != nil {
				t.Errorf("recorded damage: %+v, %v", known, err)
			}
			elsewhere := func() *Repository {
				f.cfg.Bases = &basefile.Local{Elsewhere: []string{path + ".moved"}}
				return mustOpen(t, f.cfg, 2)
			}
			check(elsewhere(), 0)
			f.restores(elsewhere(), 1)
		})
	}
}

// TestRefer_OneOfTwoFilesIsEnough has two base images with common pages, as on two nodes.
func TestRefer_OneOfTwoFilesIsEnough(t *testing.T) {
	for gone := range 2 {
		f := newReferring(t, nil)
		bases := []basefile.Known{f.base, f.file(append(make([]byte, object.PageBytes), f.content...))}
		img, a := f.commit(1, nil, bases[0])
		_, b := f.commit(2, nil, bases[1])
		rd, err := f.r.NewReader(t.Context(), append(a.Packs, b.Packs...))
		f.must(err)
		f.must(os.Remove(bases[gone].File.Path))
		f.must(rd.CheckBases(t.Context(), img.Ref))
		if got, err := rd.ReadBytes(t.Context(), img.Ref, 1<<20); err != nil || !bytes.Equal(got, f.memory) {
			t.Errorf("without file %d: %v, or wrong bytes", gone, err)
		}
		f.must(os.Remove(bases[1-gone].File.Path))
		if err := rd.CheckBases(t.Context(), img.Ref); !errors.Is(err, basefile.ErrUnusable) {
			t.Errorf("without both: %v, want ErrUnusable", err)
		}
	}
}

func TestRefer_PrefersOwnFiles(t *testing.T) {
	f := newReferring(t, nil)
	other := f.file(append(bytes.Clone(f.content), 1))
	f.commit(1, nil, other, f.base)
	f.must(os.Remove(other.File.Path))
	f.restores(f.r, 1)
}

// TestRefer_RepairKeepsAKernelIndependent loses the stored copies of pages that a file has, too.
func TestRefer_RepairKeepsAKernelIndependent(t *testing.T) {
	f := newReferring(t, nil)
	_, referred := f.commit(1, nil, f.base)
	m, err := write(t.Context(), f.r, 2, map[string][]byte{"a": f.memory})
	f.must(err)
	m.Packs = slices.DeleteFunc(m.Packs, func(p string) bool { return slices.Contains(referred.Packs, p) })
	lost := packIDs(t, m)[0]
	m.Packs, m.Guests[0].Objects[0].Kind = append(m.Packs, referred.Packs...), manifest.KindBootFile
	f.must(f.r.Commit(t.Context(), m))
	f.must(f.cfg.FS.Remove(packPath(f.r, lost)))
	_, err = scrub.Repair(t.Context(), f.r, nil)
	f.must(err)
	f.must(os.Remove(f.base.File.Path))
	f.restores(f.r, 2)
}

// TestRefer_LostPackIsRepaired loses a reference pack, which the next round writes again.
func TestRefer_LostPackIsRepaired(t *testing.T) {
	f := newReferring(t, nil)
	_, res := f.commit(1, nil, f.base)
	f.must(f.r.Packs.Trailers(t.Context(), packIDs(t, &manifest.Manifest{Packs: res.Packs}), func(_ int, id pack.ID, tr *pack.Trailer, err error) error {
		if err != nil || tr.Reference == nil {
			return err
		}
		return f.cfg.FS.Remove(packPath(f.r, id))
	}))
	f.must(f.r.Refresh(t.Context()))
	f.commit(2, nil, f.base)
	f.must(os.Remove(f.base.File.Path))
	for want := range 2 { // first without the file
		report, err := scrub.Repair(t.Context(), f.r, nil)
		if err != nil || len(report.Repaired) != want || len(report.Left.Damage) != 1-want {
			t.Fatalf("repair: %+v, %v, want %d packs repaired", report, err, want)
		}
		f.must(os.WriteFile(f.base.File.Path, f.content, 0o600))
	}
	f.must(os.Remove(f.base.File.Path))
	f.restores(f.r, 1)
}

func TestRefer_EncryptionHidesPathAndHashes(t *testing.T) {
	key, err := seal.NewKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	f := newReferring(t, &key)
	f.commit(1, nil, f.base)
	f.restores(mustOpen(t, f.cfg, 2), 1)
	for _, path := range allFiles(t, f.cfg.FS, testDir) {
		data, err := vfs.ReadFile(f.cfg.FS, path, 1<<20)
		f.must(err)
		for _, secret := range [][]byte{[]byte("golden.img"), f.base.File.SHA256[:], f.base.Table.Parts[0].IDs[0][:]} {
			if bytes.Contains(data, secret) {
				t.Errorf("%s contains %q", path, secret)
			}
		}
	}
}
