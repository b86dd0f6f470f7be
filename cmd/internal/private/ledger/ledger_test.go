package ledger

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

var quick = Times{Watch: 40 * time.Millisecond, Trust: 20 * time.Millisecond}

func noErr(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newDir(t *testing.T) string { return filepath.Join(t.TempDir(), "key", "ledger") }

func claim(job string, restarts int) Claim {
	suspended := func(_ context.Context, job string) bool { return job == "suspended" }
	return Claim{Job: job, Restarts: restarts, Suspended: suspended, Notice: func(string, ...any) {}}
}

func take(t *testing.T, dir, job string, restarts int) *Ledger {
	t.Helper()
	l, err := Take(t.Context(), dir, claim(job, restarts), quick)
	noErr(t, err)
	return l
}

// change rewrites the holder's entry as if it were another process.
func change(t *testing.T, l *Ledger, edit func(*holder)) {
	t.Helper()
	edit(&l.own)
	noErr(t, l.write(false))
}

func onAnotherHost(h *holder) { h.Host += "-other" }

func count(r *Record) { r.Epoch++ }

func TestTake_DeposesOnlyWhatMayBeDeposed(t *testing.T) {
	for name, c := range map[string]struct {
		holder   func(*holder)
		ended    bool
		job      string
		restarts int
		refusal  fault.Class // zero: none
	}{
		"a later attempt":                 {job: "1", restarts: 3},
		"an earlier attempt":              {job: "1", restarts: 1, refusal: fault.Denied},
		"the same attempt":                {job: "1", restarts: 2, refusal: fault.Exists},
		"another job":                     {job: "2", restarts: 5, refusal: fault.Exists},
		"another job after its end":       {job: "2", ended: true},
		"a job with its ID after its end": {job: "1", ended: true},
		"its process has ended":           {job: "2", holder: func(h *holder) { h.Process.Started++ }},
		"its machine has rebooted":        {job: "2", holder: func(h *holder) { h.Process.BootID += "0" }},
		"it is silent on another host":    {job: "2", holder: onAnotherHost},
		"it is suspended there": {
			job: "2", holder: func(h *holder) { onAnotherHost(h); h.Job = "suspended" }, refusal: fault.Exists,
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := newDir(t)
			old := take(t, dir, "1", 2)
			noErr(t, old.Update(t.Context(), count))
			if c.holder != nil {
				change(t, old, c.holder)
			}
			if c.ended {
				noErr(t, old.Release(t.Context()))
			}
			next, err := Take(t.Context(), dir, claim(c.job, c.restarts), quick)
			written := old.Update(t.Context(), count)
			if c.refusal != 0 {
				if fault.ClassOf(err) != c.refusal || written != nil {
					t.Errorf("the newcomer gets %v, and the holder %v", err, written)
				}
				return
			}
			noErr(t, err)
			if r, _ := next.Record(t.Context()); r.Epoch != 1 || !errors.Is(written, ErrDeposed) || old.Deposed().Err() == nil {
				t.Errorf("the newcomer has %+v, and the earlier holder gets %v", r, written)
			}
		})
	}
}

func TestTake_YieldsToAHolderThatAnswers(t *testing.T) {
	dir := newDir(t)
	old := take(t, dir, "1", 0)
	change(t, old, onAnotherHost)
	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	watching.Go(func() { old.Watch(ctx) })
	defer watching.Wait()
	defer cancel()
	patient := Times{Watch: 4 * time.Second}
	if _, err := Take(ctx, dir, claim("2", 0), patient); fault.ClassOf(err) != fault.Exists {
		t.Fatal(err)
	}
	noErr(t, old.Check(ctx))
	take(t, dir, "1", 1)
	select {
	case <-old.Deposed().Done():
	case <-time.After(time.Minute):
		t.Error("the holder does not notice its successor")
	}
}

// Every update that succeeds must have built on all before it, whoever has made them.
func TestUpdate_LosesNothingWhileAttemptsDeposeEachOther(t *testing.T) {
	dir := newDir(t)
	var mu sync.Mutex
	attempts, given := 0, map[uint64]bool{}
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for range 15 {
				mu.Lock()
				attempts++
				c := claim("1", attempts)
				mu.Unlock()
				l, err := Take(t.Context(), dir, c, quick)
				for i := 0; err == nil && i < 5; i++ {
					var epoch uint64
					if err = l.Update(t.Context(), func(r *Record) { r.Epoch++; epoch = r.Epoch }); err == nil {
						mu.Lock()
						if given[epoch] {
							t.Errorf("two attempts have got epoch %d", epoch)
						}
						given[epoch] = true
						mu.Unlock()
					}
				}
				if err != nil && !errors.Is(err, ErrDeposed) {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	r, err := take(t, dir, "1", attempts+1).Record(t.Context())
	if left, _ := os.ReadDir(dir); err != nil || len(given) == 0 || r.Epoch < uint64(len(given)) || len(left) != 1 {
		t.Errorf("%d updates have led to %d, %v, and the files %v", len(given), r.Epoch, err, left)
	}
}

func TestContinue_TakesOverOnlyFromAKilledProcess(t *testing.T) {
	dir := newDir(t)
	old := take(t, dir, "1", 2)
	noErr(t, old.Update(t.Context(), count))
	wantRefusal := func(want fault.Class) {
		t.Helper()
		if _, err := Continue(t.Context(), dir, old.Token(), quick); fault.ClassOf(err) != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
	change(t, old, onAnotherHost)
	wantRefusal(fault.Busy)
	change(t, old, func(h *holder) { h.Host = strings.TrimSuffix(h.Host, "-other"); h.Process.Started++ })
	l, err := Continue(t.Context(), dir, old.Token(), quick)
	noErr(t, err)
	if r, _ := l.Record(t.Context()); r.Epoch != 1 || l.own.Restarts != 2 {
		t.Errorf("it has %+v as %+v", r, l.own)
	}
	noErr(t, l.Release(t.Context()))
	wantRefusal(fault.Denied)
	take(t, dir, "1", 3)
	wantRefusal(fault.Denied)
}

func TestConfirm_NeverHoldsForTwo(t *testing.T) {
	dir := newDir(t)
	old := take(t, dir, "1", 0)
	noErr(t, old.Confirm(t.Context()))
	noErr(t, take(t, dir, "1", 1).Confirm(t.Context()))
	if err := old.Confirm(t.Context()); !errors.Is(err, ErrDeposed) {
		t.Errorf("the earlier attempt gets %v", err)
	}
}

func TestCheck_TellsARemovalFromAnOutage(t *testing.T) {
	mount := filepath.Join(t.TempDir(), "mount")
	dir := filepath.Join(mount, "key", "ledger")
	noErr(t, os.Mkdir(mount, 0o700))
	old := take(t, dir, "1", 0)
	noErr(t, os.Rename(mount, mount+".away"))
	if err := old.Update(t.Context(), count); err == nil || errors.Is(err, ErrDeposed) {
		t.Errorf("during the outage: %v", err)
	}
	noErr(t, os.Rename(mount+".away", mount))
	noErr(t, old.Update(t.Context(), func(*Record) {}))
	last := take(t, dir, "1", 1)
	if r, _ := last.Record(t.Context()); r.Epoch != 1 {
		t.Errorf("the change during the outage is lost: %+v", r)
	}
	noErr(t, last.Remove(t.Context()))
	if left, err := os.ReadDir(mount); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
	fresh := take(t, dir, "2", 0)
	if err := old.Update(t.Context(), count); !errors.Is(err, ErrDeposed) || fresh.Check(t.Context()) != nil {
		t.Errorf("an attempt of the finished job gets %v", err)
	}
}

func TestTake_RefusesWhatItCannotRead(t *testing.T) {
	for content, want := range map[string]fault.Class{"": fault.Corrupt, `{"version":2,"holder":1}`: fault.Mismatch} {
		dir := newDir(t)
		noErr(t, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(dir+"/7", []byte(content), 0o600)))
		if _, err := Take(t.Context(), dir, claim("1", 0), quick); fault.ClassOf(err) != want {
			t.Errorf("%q: %v", content, err)
		}
	}
}

func TestStore_CarriesTheClusterToTheNextAttempt(t *testing.T) {
	ctx, dir := t.Context(), newDir(t)
	const name = "job-7-k"
	inner := memstore.New(memstore.Config{})
	first, f := Store{inner, take(t, dir, "1", 0)}, inner.Elect()
	at := time.Unix(1_700_000_000, 0).UTC()
	want := store.Cluster{
		Name: name, Spec: []byte("name: " + name), Created: at, Retention: store.AfterAny,
		State: api.ClusterState_CLUSTER_STATE_STOPPED, Desired: api.ClusterState_CLUSTER_STATE_STOPPED,
		Job: store.Job{UID: 7, ID: "1", Attempt: 5, Oldest: 2, Fresh: "1"},
	}
	noErr(t, first.CreateCluster(ctx, f, want))
	want.Since, want.Incarnation, want.Lineage = 6, 3, store.Lineage{Origin: 4, Oldest: 2}
	noErr(t, first.BeginOperation(ctx, f, store.Operation{ID: "a", Kind: store.Restart, Cluster: name, Started: at},
		func(c *store.Cluster) error {
			c.Since, c.Incarnation, c.Lineage = want.Since, want.Incarnation, want.Lineage
			c.State, c.Assignments = api.ClusterState_CLUSTER_STATE_RUNNING, map[string]string{"g1": "n1"}
			return nil
		}))
	want.Checkpoints = store.Checkpoints{Last: at, Cost: time.Second}
	noErr(t, first.EndOperation(ctx, f, name, "a", func(c *store.Cluster) error {
		c.Checkpoints = want.Checkpoints
		return nil
	}))
	var err error
	want.Epoch, err = first.NextEpoch(ctx, f, name, 9)
	noErr(t, err)

	r, err := take(t, dir, "1", 1).Record(ctx)
	second := memstore.New(memstore.Config{})
	noErr(t, errors.Join(err, r.Seed(ctx, second, second.Elect())))
	got, err := second.Cluster(ctx, name)
	if want.Job.Ended = got.Job.Ended; err != nil || got.Job.Runs() || !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v, %v\nwant %+v", got, err, want)
	}

	_, round := first.NextEpoch(ctx, f, name, 0)
	end := first.UpdateCluster(ctx, f, name, func(c *store.Cluster) error { c.Job.Void = true; return nil })
	if c, _ := inner.Cluster(ctx, name); c.Job.Void || !errors.Is(end, ErrDeposed) ||
		round == nil || !strings.Contains(round.Error(), ErrDeposed.Error()) {
		t.Errorf("the earlier attempt gets %v for a round, and %v for its end", round, end)
	}
}
