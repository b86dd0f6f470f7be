package repository_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/vfs"
)

// tally counts the calls that name a file, and the entries that they list.
type tally struct {
	vfs.FS
	calls, entries atomic.Int64
}

func newTally(fsys vfs.FS) *tally {
	t := &tally{}
	t.FS = vfs.Around(fsys, func(_ string, call func() error) error {
		t.calls.Add(1)
		return call()
	})
	return t
}

func (t *tally) List(name string) ([]string, error) {
	names, err := t.FS.List(name)
	t.entries.Add(int64(len(names)))
	return names, err
}

// grow gives each of some clusters so many checkpoints. Each checkpoint keeps one image of every earlier one, and
// drops another. So it names all earlier packs, and half of each pack is dead in the end.
func grow(t *testing.T, r *repository.Repository, clusters, checkpoints int) {
	for c := range clusters {
		var kept []manifest.Guest
		var packs []string
		for i := range checkpoints {
			m := &manifest.Manifest{Cluster: fmt.Sprint("c", c), Epoch: uint64(i + 1), CreatedUnixNS: int64(i + 1)}
			w, err := r.NewWriter(repository.WriterConfig{Cluster: m.Cluster, Epoch: m.Epoch, Node: "n1"})
			must(t, err)
			m.Guests = slices.Clone(kept)
			for j, name := range []string{fmt.Sprintf("kept%03d", i), "passing"} {
				ref, err := w.PutBytes(t.Context(), noise(uint64(c<<20+i<<1+j), object.PageBytes))
				must(t, err)
				m.Guests = append(m.Guests, manifest.Guest{Name: name, Node: "n1", Objects: []manifest.Object{
					{Kind: manifest.KindMemory, Name: "ram0", ID: ref.ID, SizeBytes: uint64(ref.Size)},
				}})
			}
			res, err := w.Finish(t.Context())
			kept, packs = m.Guests[:i+1], append(packs, res.Packs...)
			m.Packs = slices.Sorted(slices.Values(packs))
			must(t, err, r.Commit(t.Context(), m))
		}
	}
}

// upkeepCosts returns the calls and the listed entries of each kind of upkeep.
func upkeepCosts(t *testing.T, clusters, checkpoints int) map[string]int64 {
	ctx, fsys, costs := t.Context(), newTally(newCrashFS(t, 1)), map[string]int64{}
	r := mustCreate(t, smallConfig(fsys))
	grow(t, r, clusters, checkpoints)
	measure := func(what string, work func() error) {
		fsys.calls.Store(0)
		fsys.entries.Store(0)
		must(t, work())
		costs[what+": calls"], costs[what+": entries"] = fsys.calls.Load(), fsys.entries.Load()
	}
	check := func() error {
		report, err := scrub.Check(ctx, r, scrub.CheckOptions{ReadData: true})
		if len(report.Damage) > 0 {
			t.Fatal(report.Damage)
		}
		return err
	}
	measure("check", check)
	measure("renewal", func() error { return renewAll(ctx, r) })
	measure("retention", func() error {
		_, err := prune.Expire(ctx, r, prune.Options{Retention: prune.Retention{Last: 1}})
		return err
	})
	measure("sweep", func() error {
		_, err := prune.Sweep(ctx, r)
		return err
	})
	measure("compaction", func() error {
		report, err := planAndPrune(ctx, r, prune.Options{CompactBelow: 0.9})
		if report.Compacted != clusters*(checkpoints-1) {
			t.Fatalf("%+v", report)
		}
		return err
	})
	measure("check of moved packs", check)
	return costs
}

func TestUpkeep_GrowsWithTheRepository(t *testing.T) {
	small := upkeepCosts(t, 6, 8)
	for shape, large := range map[string]map[string]int64{
		"clusters": upkeepCosts(t, 24, 8), "checkpoints": upkeepCosts(t, 6, 32),
	} {
		for _, what := range slices.Sorted(maps.Keys(small)) {
			t.Logf("four times the %s, %s: %d, then %d", shape, what, small[what], large[what])
			if large[what] > 5*small[what] {
				t.Error("that is out of proportion")
			}
		}
	}
}

func TestPaced_KeepsItsRateAndGivesNeededPacksBackSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 50
		ctx, disk := t.Context(), newCrashFS(t, 1)
		other := mustCreate(t, smallConfig(disk))
		first := mustCheckpoint(t, other, 1, map[string][]byte{"a": noise(1, 4000*object.PageBytes)})
		must(t, other.Bury(ctx, first.Round()))
		needed := slices.Min(first.Packs) // the first that the sweep condemns
		var condemned, back time.Time
		fsys := newTally(vfs.Around(disk, func(name string, call func() error) error {
			if strings.Contains(name, needed+".pack.condemned") && condemned.IsZero() {
				condemned = time.Now()
				must(t, other.Claim(manifest.Round{Cluster: "web", Epoch: 2}, "n1", []string{needed}))
			} else if strings.HasSuffix(name, needed+".pack") && !condemned.IsZero() {
				back = time.Now()
			}
			return call()
		}))
		r, err := repository.Open(context.Background(), smallConfig(fsys))
		must(t, err)
		begun := time.Now()
		report, err := prune.Sweep(ctx, r.Paced(rate))
		if err != nil || report.Rescued != 1 || report.Packs != len(first.Packs)-1 {
			t.Fatalf("%+v, %v", report, err)
		}
		took := time.Since(begun)
		if got := float64(fsys.calls.Load()) / took.Seconds(); got > 1.01*rate || got < 0.9*rate {
			t.Errorf("%.1f calls a second, want %d", got, rate)
		}
		if away := back.Sub(condemned); away > 30*time.Second || took < 90*time.Second {
			t.Errorf("a needed pack was condemned for %s of %s", away, took)
		}
	})
}
