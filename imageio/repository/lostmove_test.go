package repository_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"fermata/imageio/packstore"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/vfs"
)

// compactOne leaves checkpoint 2, whose packs have moved.
func compactOne(t *testing.T, r *repository.Repository) {
	t.Helper()
	mustCheckpoint(t, r, 1, map[string][]byte{"a": noise(1, 100), "b": noise(2, 100)})
	mustCheckpoint(t, r, 2, onePack(1))
	_, err := planAndPrune(t.Context(), r, prune.Options{Retention: prune.Retention{Last: 1}, CompactBelow: 1})
	must(t, err)
}

// loseMoves removes the records of moves, as a purge does. With killed, a sweep that has died has also condemned the
// new packs.
func loseMoves(t *testing.T, r *repository.Repository, killed bool) {
	t.Helper()
	files, err := r.Packs.List(t.Context())
	must(t, err)
	w, err := r.Packs.Withdraw()
	must(t, err)
	moves := 0
	for _, f := range files {
		if f.State != packstore.Moved {
			continue
		}
		moves++
		_, err = w.RemoveFile(f)
		if must(t, err); killed {
			_, err = w.CondemnFinal(f.To)
			must(t, err)
		}
	}
	if moves == 0 {
		t.Fatal("no pack has moved")
	}
}

// In each turn, one more call on a pack succeeds. From then on, the name of the next one fails.
func TestPrune_KeepsThePackOfALostMoveWhateverFails(t *testing.T) {
	for _, killed := range []bool{false, true} {
		for at, reached := 0, true; reached && !t.Failed(); at++ {
			fsys := newCrashFS(t, 1)
			r := mustCreate(t, smallConfig(fsys))
			compactOne(t, r)
			loseMoves(t, r, killed)
			calls, failing, armed := 0, "", false
			var mu sync.Mutex
			pruner := mustOpen(t, smallConfig(vfs.Around(fsys, func(name string, call func() error) error {
				mu.Lock()
				if armed && strings.Contains(name, "/packs/") && len(filepath.Base(name)) > 2 {
					if calls++; calls == at+1 {
						failing = name
					}
				}
				fails := name == failing
				mu.Unlock()
				if fails {
					return fmt.Errorf("%s: %w", name, syscall.EIO)
				}
				return call()
			})), 1)
			armed = true
			_, _ = planAndPrune(t.Context(), pruner, prune.Options{CompactBelow: 1}) // it may fail
			reached = calls > at
			if report, err := scrub.Repair(t.Context(), r, nil); err != nil || len(report.Left.Damage) > 0 {
				t.Fatalf("killed %t, call %d on %s: %v, %+v", killed, at, failing, err, report.Left)
			}
			wantRestore(t, r, 2, onePack(1))
		}
	}
}

func TestSweep_KeepsThePackOfAMoveThatIsLostMeanwhile(t *testing.T) {
	besideEachCall(t, 0,
		func(r *repository.Repository) { compactOne(t, r) },
		func(r *repository.Repository) {
			_, err := prune.Sweep(t.Context(), r)
			must(t, err)
		},
		func(r *repository.Repository) { loseMoves(t, r, false) },
		func(r *repository.Repository) {
			_, err := scrub.Repair(t.Context(), r, nil)
			must(t, err)
			wantRestore(t, r, 2, onePack(1))
		})
}
