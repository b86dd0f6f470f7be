package repository_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fermata/imageio/compact"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/transfer"
	"fermata/imageio/tree"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

// agent takes part in the rounds of the cluster web, with a repository of its own.
type agent struct {
	*repository.Repository
	node string
}

func newAgent(t *testing.T, cfg repository.Config, node string) agent {
	cfg.Random = nil
	r, err := repository.Open(t.Context(), cfg)
	succeed(t, err)
	return agent{r, node}
}

// begun is a round between Begin and its commit.
type begun struct {
	*repository.Writer
	m *manifest.Manifest
}

func (a agent) begin(t *testing.T, epoch uint64) begun {
	t.Helper()
	w, err := a.Begin(t.Context(), repository.WriterConfig{Cluster: "web", Epoch: epoch, Node: a.node})
	succeed(t, err)
	return begun{w, &manifest.Manifest{Cluster: "web", Epoch: epoch, CreatedUnixNS: int64(epoch)}}
}

// store adds guests to the manifest.
func (b begun) store(t *testing.T, node string, images map[string][]byte) repository.Result {
	t.Helper()
	for _, image := range images {
		_, err := b.PutBytes(t.Context(), image)
		succeed(t, err)
	}
	res, err := b.Finish(t.Context())
	succeed(t, err)
	for _, name := range slices.Sorted(maps.Keys(images)) {
		ref := refByHand(images[name])
		b.m.Guests = append(b.m.Guests, manifest.Guest{Name: name, Node: node, Objects: []manifest.Object{
			{Kind: manifest.KindMemory, Name: "ram0", ID: ref.ID, SizeBytes: uint64(ref.Size), Guide: b.Guide(ref)},
		}})
	}
	b.m.Packs = slices.Compact(slices.Sorted(slices.Values(append(b.m.Packs, res.Packs...))))
	return res
}

// end completes a round of one node. The commit checks no pack, so only the claim can have kept them.
func (a agent) end(t *testing.T, b begun, images map[string][]byte) repository.Result {
	t.Helper()
	res := b.store(t, a.node, images)
	succeed(t, a.CommitChecking(t.Context(), b.m, nil))
	b.Committed()
	return res
}

func (a agent) round(t *testing.T, epoch uint64, images map[string][]byte) repository.Result {
	t.Helper()
	return a.end(t, a.begin(t, epoch), images)
}

// together takes a checkpoint of several nodes, each with a guest of its own name.
func together(t *testing.T, epoch uint64, agents []agent, images ...[]byte) (*manifest.Manifest, []repository.Result) {
	var m *manifest.Manifest
	var results []repository.Result
	var all []begun
	for i, a := range agents {
		b := a.begin(t, epoch)
		if m != nil {
			b.m = m
		}
		m, all, results = b.m, append(all, b), append(results, b.store(t, a.node, map[string][]byte{a.node: images[i]}))
	}
	succeed(t, agents[0].Commit(t.Context(), m))
	for _, b := range all {
		b.Committed()
	}
	return m, results
}

// The guests were restored from a checkpoint that the prune deletes. The round begins at each step of the prune, and
// ends after it. It must never fail.
func TestBegin_BesideAPrune(t *testing.T) {
	old := guestImages(2)
	var a agent
	var b begun
	var packs []string
	everyStep(t, func(ctx context.Context, r *repository.Repository) error {
		m, err := r.Manifest(ctx, "web", 2)
		succeed(t, err)
		packs, b = m.Packs, begun{}
		return pruneToTwo(ctx, r)
	}, func(_ context.Context, r *repository.Repository) error {
		a = newAgent(t, r.Config(), "n1")
		succeed(t, a.Expect(repository.Holder{Cluster: "web", Node: "n1"}, packs))
		b = a.begin(t, 6)
		return nil
	}, func(t *testing.T, r *repository.Repository, _ *crashfs.FS) {
		if b.m != nil {
			succeed(t, pruneToTwo(t.Context(), r))
			a.end(t, b, old)
			wantRestore(t, r, 6, old)
		}
	})
}

func TestBegin_StoresAgainOnlyWhatItCannotRelyOn(t *testing.T) {
	images := map[string][]byte{"a": noise(1, 40*object.PageBytes)}
	longAgo := func(t *testing.T, path string, age time.Duration) {
		succeed(t, os.Chtimes(path, time.Time{}, time.Now().Add(-age)))
	}
	for name, c := range map[string]struct {
		harm func(t *testing.T, r *repository.Repository, m *manifest.Manifest)
		left int // of the packs
	}{
		"nothing": {func(*testing.T, *repository.Repository, *manifest.Manifest) {}, 0},
		"gone": {func(t *testing.T, r *repository.Repository, m *manifest.Manifest) {
			succeed(t, os.Remove(packPath(r, packIDs(t, m)[0])))
		}, 1},
		"marked": {func(t *testing.T, r *repository.Repository, m *manifest.Manifest) {
			succeed(t, r.Packs.MarkDamaged(packIDs(t, m)[0]))
		}, 1},
		"old": {func(t *testing.T, r *repository.Repository, m *manifest.Manifest) {
			for i, age := range []time.Duration{61 * time.Minute, 31 * time.Minute, 29 * time.Minute} {
				longAgo(t, packPath(r, packIDs(t, m)[i]), age)
			}
		}, 2},
		"not yet old": {func(t *testing.T, r *repository.Repository, m *manifest.Manifest) {
			longAgo(t, packPath(r, packIDs(t, m)[0]), 59*time.Minute)
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := smallConfig(vfs.OS{})
			cfg.Dir, cfg.MaxPackAge = t.TempDir(), time.Hour
			r, a := mustCreate(t, cfg), newAgent(t, cfg, "n1")
			first := a.round(t, 1, images)
			c.harm(t, r, &manifest.Manifest{Packs: first.Packs})
			second := a.round(t, 2, images)
			if kept := len(second.Packs) - second.NewPacks; kept != len(first.Packs)-c.left {
				t.Errorf("it relies on %d of %d packs, want all but %d", kept, len(first.Packs), c.left)
			}
			wantRestore(t, r, 2, images)
			if third := a.round(t, 3, images); third.NewPacks > 0 {
				t.Errorf("the next round stores %d packs", third.NewPacks)
			}
			if claims, _ := os.ReadDir(filepath.Join(cfg.Dir, "claims", "web")); len(claims) > 1 {
				t.Errorf("claims pile up: %v", claims)
			}
		})
	}
}

func TestBegin_FollowsACompaction(t *testing.T) {
	cfg := smallConfig(newCrashFS(t, 1))
	r, a := mustCreate(t, cfg), newAgent(t, cfg, "n1")
	for g := 1; g <= 5; g++ {
		a.round(t, uint64(g), guestImages(g))
	}
	report, err := planAndPrune(t.Context(), r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 1})
	if succeed(t, err); report.Compacted == 0 {
		t.Fatal("nothing was compacted")
	}
	if res := a.round(t, 6, guestImages(5)); res.NewPacks > 0 {
		t.Errorf("%d packs were stored again", res.NewPacks)
	}
	wantRestore(t, r, 6, guestImages(5))
}

func TestBegin_BuildsOnAnAbortedRoundAndOnAnEarlierAgent(t *testing.T) {
	cfg, images := smallConfig(newCrashFS(t, 1)), map[string][]byte{"a": noise(1, 100*object.PageBytes)}
	r, a := mustCreate(t, cfg), newAgent(t, cfg, "n1")
	a.begin(t, 1).store(t, "n1", images)
	succeed(t, r.Abort(t.Context(), "web", 1, "too slow"))
	if res := a.round(t, 2, images); res.NewPacks > 0 {
		t.Errorf("%d packs of the aborted round were stored again", res.NewPacks)
	}
	a = newAgent(t, cfg, "n1")
	m, err := r.Manifest(t.Context(), "web", 2)
	succeed(t, err)
	succeed(t, a.Expect(repository.Holder{Cluster: "web", Node: "n1"}, repository.PacksOfGuests(m, []string{"a"})))
	if res := a.round(t, 3, images); res.NewPacks > 0 {
		t.Errorf("%d packs of the earlier agent were stored again", res.NewPacks)
	}
}

// brokenFS meets calls for some packs with an error, or never answers them.
type brokenFS struct {
	vfs.FS
	packs sync.Map // the names of those
	meet  func(op string) error
}

func (b *brokenFS) at(op, name string) error {
	id, _, _ := strings.Cut(filepath.Base(name), ".")
	if _, broken := b.packs.Load(id); broken {
		return b.meet(op)
	}
	return nil
}

func (b *brokenFS) Stat(name string) (vfs.Info, error) {
	if err := b.at("stat", name); err != nil {
		return vfs.Info{}, err
	}
	return b.FS.Stat(name)
}

func (b *brokenFS) Open(name string) (vfs.File, error) {
	if err := b.at("open", name); err != nil {
		return nil, err
	}
	return b.FS.Open(name)
}

// The guest of n1 writes what that of n2 had a round before.
func TestBegin_GainsFromOtherNodesButDoesNotDependOnThem(t *testing.T) {
	for _, trouble := range []string{"", "stat fails", "open fails", "stat hangs", "open hangs"} {
		t.Run(trouble, func(t *testing.T) {
			fsys := newCrashFS(t, 1)
			broken := &brokenFS{FS: fsys, meet: func(op string) error {
				switch trouble {
				case op + " hangs":
					<-t.Context().Done()
					return syscall.EINTR
				case op + " fails":
					return syscall.EIO
				}
				return nil
			}}
			r := mustCreate(t, bigPacks(fsys))
			n2, n1 := newAgent(t, bigPacks(fsys), "n2"), newAgent(t, bigPacks(broken), "n1")
			page := func(n uint64) []byte { return noise(n, 3*object.PageBytes) }
			for epoch := uint64(1); epoch <= 2; epoch++ {
				_, results := together(t, epoch, []agent{n2, n1}, page(epoch+1), page(epoch))
				for _, name := range results[0].Packs {
					broken.packs.Store(name, true)
				}
				if gained := results[1].NewPacks == 0; gained != (epoch > 1 && trouble == "") {
					t.Errorf("round %d: n1 has stored %d packs", epoch, results[1].NewPacks)
				}
				wantRestore(t, r, epoch, map[string][]byte{"n1": page(epoch), "n2": page(epoch + 1)})
			}
		})
	}
}

func TestBegin_KeepsTheIndexOfAnotherClusterUntilThatLeaves(t *testing.T) {
	cfg := smallConfig(newCrashFS(t, 1))
	mustCreate(t, cfg)
	a := newAgent(t, cfg, "n1")
	b := agent{a.Repository, "other"}
	b.round(t, 1, map[string][]byte{"b": noise(1, 200*object.PageBytes)})
	whole := a.IndexUse().Bytes
	if a.round(t, 2, nil); a.IndexUse().Bytes != whole {
		t.Errorf("the index has shrunk from %d to %d bytes", whole, a.IndexUse().Bytes)
	}
	a.Leave(repository.Holder{Cluster: "web", Node: "other"})
	if a.round(t, 3, nil); a.IndexUse().Bytes > whole/4 {
		t.Errorf("the index has kept %d of %d bytes", a.IndexUse().Bytes, whole)
	}
}

func TestNewPartReader_FindsACopyOfAnotherNode(t *testing.T) {
	fsys := newCrashFS(t, 1)
	cfg, memory := bigPacks(fsys), noise(1, 3*object.PageBytes)
	r := mustCreate(t, cfg)
	m, results := together(t, 1, []agent{newAgent(t, cfg, "n1"), newAgent(t, cfg, "n2")}, memory, memory)
	own := tree.ListOf(m.Packs).Holding(repository.GuidesOf(m.Guests[0]))
	if !slices.Equal(own, results[0].Packs) || len(own) == len(m.Packs) {
		t.Fatalf("the guide leads to %v of %v", own, m.Packs)
	}
	succeed(t, fsys.Remove(packPath(r, packIDs(t, &manifest.Manifest{Packs: own})[0])))
	for _, checkpoint := range []string{"web@1", "web@2", ""} {
		rd, err := r.NewPartReader(own, checkpoint)
		succeed(t, err)
		o := m.Guests[0].Objects[0]
		rd.Follow(o.Ref(), o.Guide)
		got, err := rd.ReadBytes(t.Context(), o.Ref(), o.Ref().Size)
		if found := checkpoint == fmt.Sprint(m.Round()); found != bytes.Equal(got, memory) ||
			found == errors.Is(err, repository.ErrCorrupt) {
			t.Errorf("with %q: %d bytes, %v", checkpoint, len(got), err)
		}
	}
}

func TestCopy_HasGuidesToItsOwnPacks(t *testing.T) {
	cfg := smallConfig(newCrashFS(t, 1))
	from, to := mustCreate(t, cfg), mustCreate(t, smallConfig(newCrashFS(t, 2)))
	agents := []agent{newAgent(t, cfg, "n1"), newAgent(t, cfg, "n2")}
	together(t, 1, agents, noise(1, 20*object.PageBytes+5), noise(2, 20*object.PageBytes))
	for range 2 {
		_, err := transfer.Copy(t.Context(), from, to, "web", 1, quiet)
		succeed(t, err)
	}
	m, err := to.Manifest(t.Context(), "web", 1)
	succeed(t, err)
	o, own := m.Guests[0].Objects[0], tree.ListOf(m.Packs).Holding(repository.GuidesOf(m.Guests[0]))
	rd, err := to.NewGuidedReader(own)
	succeed(t, err)
	rd.Follow(o.Ref(), o.GuideHere())
	_, err = rd.ReadBytes(t.Context(), o.Ref(), o.Ref().Size)
	if data, _ := rd.DataBytes(o.Ref()); err != nil || len(own) == len(m.Packs) || rd.KnowsAll() || data != o.Ref().Size {
		t.Errorf("%d of %d packs with %d bytes: %v", len(own), len(m.Packs), data, err)
	}
}

// Another checkpoint relies on a page in the new pack of a round in flight. Only a repair would choose that pack.
func TestFinish_ProtectsNewPacks(t *testing.T) {
	ctx, cfg := t.Context(), bigPacks(newCrashFS(t, 1))
	r := mustCreate(t, cfg)
	mustCheckpoint(t, r, 1, guestImages(3))
	b := newAgent(t, cfg, "n1").begin(t, 2)
	b.store(t, "n1", guestImages(1))
	view, err := r.Look(ctx, nil, nil)
	succeed(t, err)
	c, err := compact.New(r, view)
	succeed(t, err)
	succeed(t, c.Replace(ctx, packIDs(t, b.m), func([]pack.ID) (compact.Pack, error) {
		return c.Write(manifest.Round{Cluster: "web", Epoch: 1}, func(*compact.Output) error { return nil })
	}))
	succeed(t, r.CommitChecking(ctx, b.m, nil))
	wantRestore(t, r, 2, guestImages(1))
}

// Two nodes have equal guests. Then the second guest comes to the first node, whose index has the same pages elsewhere.
func TestBegin_KnowsItsOwnCopiesWhenSparesLeave(t *testing.T) {
	cfg, memory := smallConfig(newCrashFS(t, 1)), noise(1, 200*object.PageBytes)
	mustCreate(t, cfg)
	a := newAgent(t, cfg, "n1")
	_, results := together(t, 1, []agent{a, newAgent(t, cfg, "n2")}, memory, memory)
	here := repository.Holder{Cluster: "web", Node: "n1"}
	a.Leave(here)
	succeed(t, errors.Join(a.Expect(here, results[1].Packs), a.Load(t.Context(), results[1].Packs)))
	if res := a.round(t, 3, map[string][]byte{"n2": memory}); res.NewPacks > 0 {
		t.Errorf("%d of %d packs were stored again", res.NewPacks, len(results[1].Packs))
	}
}

func TestBegin_NeitherUsesNorEvictsThePacksOfOthersThatDoNotAnswer(t *testing.T) {
	broken := &brokenFS{FS: newCrashFS(t, 1), meet: func(string) error { return syscall.EIO }}
	mustCreate(t, bigPacks(broken))
	a, images := newAgent(t, bigPacks(broken), "n1"), map[string][]byte{"a": noise(1, 9*object.PageBytes)}
	b := agent{a.Repository, "other"}
	first := b.round(t, 1, images)
	running := b.begin(t, 2)
	broken.packs.Store(first.Packs[0], true)
	doubting := a.begin(t, 3)
	if res := b.end(t, running, images); res.NewPacks > 0 {
		t.Error("the round that was running has lost its pack")
	}
	if res := a.end(t, doubting, images); slices.Contains(res.Packs, first.Packs[0]) {
		t.Error("the other round relies on it")
	}
}
