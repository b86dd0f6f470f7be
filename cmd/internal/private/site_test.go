package private

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/private/ledger"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/rootless"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
)

func noErr(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// attemptIn takes a job as Open does, but without its daemons, which root cannot have.
func attemptIn(t *testing.T, dir string, restarts int) *Site {
	t.Helper()
	s := &Site{dir: dir, stopWatching: func() {}}
	var err error
	s.ledger, err = ledger.Take(t.Context(), filepath.Join(dir, ledgerDir), ledger.Claim{Job: "1", Restarts: restarts},
		ledger.Usual)
	noErr(t, err)
	record, err := s.ledger.Record(t.Context())
	noErr(t, errors.Join(err, s.inherit(t.Context(), record)))
	return s
}

func exists(path string) bool { _, err := os.Lstat(path); return err == nil }

func TestInherit_AbortsTheRoundsOfAnAttemptThatStillRuns(t *testing.T) {
	ctx, dir := t.Context(), filepath.Join(t.TempDir(), "key")
	old := attemptIn(t, dir, 0)
	noErr(t, old.ledger.Update(ctx, func(r *ledger.Record) { r.Name, r.Since, r.Epoch = "job-7-k", 1, 3 }))
	next := attemptIn(t, dir, 1)
	for epoch, wantAborted := range map[uint64]bool{1: false, 2: true, 3: true, 4: false} {
		_, err := old.repo.OutcomeSize(manifest.Round{Cluster: "job-7-k", Epoch: epoch})
		if wantAborted != (err == nil) {
			t.Errorf("the outcome of epoch %d: %v", epoch, err)
		}
	}
	noErr(t, next.ledger.Check(ctx))
	if exists(old.Ticket()) || !exists(next.Ticket()) {
		t.Error("the authorities have not been replaced")
	}
}

func TestLeave_RemovesOnlyWhatNobodyNeeds(t *testing.T) {
	saved := func(r *ledger.Record) { r.Saved = time.Now() }
	for name, c := range map[string]struct {
		record           func(*ledger.Record)
		discard, deposed bool
		stays            bool
	}{
		"it has finished":                   {record: saved, discard: true},
		"it has never been saved":           {record: func(*ledger.Record) {}},
		"it has been saved":                 {record: saved, stays: true},
		"it has given its checkpoints up":   {record: func(r *ledger.Record) { saved(r); r.Job.Void = true }},
		"an old attempt has finished first": {record: saved, discard: true, deposed: true, stays: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "key")
			s := attemptIn(t, dir, 0)
			noErr(t, s.ledger.Update(t.Context(), c.record))
			if c.deposed {
				attemptIn(t, dir, 1)
			}
			if err := s.Stop(t.Context(), c.discard); errors.Is(err, ErrDeposed) != c.deposed {
				t.Errorf("stop: %v", err)
			}
			noErr(t, s.Leave(t.Context()))
			_, err := repository.Open(t.Context(), repository.Config{Dir: filepath.Join(dir, repositoryDir)})
			if exists(dir) != c.stays || c.stays && err != nil || exists(s.Ticket()) {
				t.Errorf("the directory exists: %v; its repository: %v", exists(dir), err)
			}
		})
	}
}

func TestRemove_LeavesTheRepositoryOfASuccessor(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "key")
	old := attemptIn(t, dir, 0)
	noErr(t, old.Stop(t.Context(), true))
	attemptIn(t, dir, 1)
	if err := old.Leave(t.Context()); err == nil || !exists(filepath.Join(dir, repositoryDir)) {
		t.Errorf("the earlier attempt has removed it: %v", err)
	}
}

func TestConfig_KeepsTheJobsOfTwoBatchSystemsApart(t *testing.T) {
	home := rootless.Home(t.TempDir())
	dirOf := func(job, key, origin string) string {
		dir, err := Config{Home: home, Job: job, Key: key, Origin: origin}.dir()
		noErr(t, errors.Join(err, os.MkdirAll(dir, 0o700)))
		return dir
	}
	first := dirOf("17", "17", "a")
	if dirOf("17", "17", "b") == first || dirOf("18", "17", "a") != first ||
		dirOf("19", "sim", "a") != dirOf("5", "sim", "b") {
		t.Error("an ID belongs to its batch system, and a chosen key to the user")
	}
}

func TestInstalled_GoesByWhatIsConfigured(t *testing.T) {
	if !Installed(func(name string) string { return map[string]string{remote.EnvJobsDir: "/nowhere"}[name] }) {
		t.Error("an installation whose prolog has not run does not count")
	}
}

func TestLead_AdmitsOneProcessOfAJob(t *testing.T) {
	origin := filepath.Base(filepath.Dir(t.TempDir()))
	origin = origin[max(len(origin)-20, 0):]
	first, err := Lead(origin, "1")
	noErr(t, err)
	if _, err := Lead(origin, "1"); fault.ClassOf(err) != fault.Busy {
		t.Errorf("a second one gets %v", err)
	}
	noErr(t, first.Close())
	next, err := Lead(origin, "1")
	noErr(t, errors.Join(err, next.Close()))
}

func TestForGuests_LeavesRoomForTheDaemons(t *testing.T) {
	const mib = 1 << 20
	for have, want := range map[uint64]uint64{0: 0, 100 * mib: mib, 1024 * mib: 740 * mib, 16384 * mib: 14833 * mib} {
		got := ForGuests(allocation.Of([]allocation.Share{{CPUs: 2, MemoryBytes: have}})).MemoryBytes
		if got != want || have > want+daemonBytes && got+daemonBytes+copiesBeside(got) > have {
			t.Errorf("of %d MiB, guests get %d, want %d", have/mib, got/mib, want/mib)
		}
	}
}
