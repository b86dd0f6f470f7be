package batch

import (
	"errors"
	"io"
	"os"
	"testing"

	"fermata/cmd/internal/attempt"
)

func TestGap_OutlastsAllButABoot(t *testing.T) {
	t.Chdir(t.TempDir())
	ends := func(restarted bool, status, want int) {
		t.Helper()
		r := attemptOf(t, "7", 1, io.Discard)
		must(t, r.began(restarted))
		if err := r.conclude(t.Context(), attempt.Result{Status: status}, nil); !errors.Is(err, statusOf(want)) {
			t.Errorf("the guests have ended with %d, and the job with %v, want %d", status, err, want)
		}
	}
	hasGap := func() {
		r := attemptOf(t, "7", 0, io.Discard)
		must(t, r.began(false))
		r.noteGap(errors.New("lines are missing"))
	}
	hasGap()
	ends(true, 3, 3)
	ends(true, 0, 8)
	wantNoNotes(t)
	hasGap()
	ends(false, 0, 0)
}

func TestGap_ThatWasBeingFilledCountsOnlyIfTheJobWasKilled(t *testing.T) {
	doubt := errors.New("lines may be missing")
	for name, c := range map[string]struct {
		attempts [][]error // what each notes
		want     int
	}{
		"killed":                     {[][]error{{doubt}}, 8},
		"filled":                     {[][]error{{doubt, nil}}, 0},
		"killed, and a later filled": {[][]error{{doubt}, {doubt, nil}}, 8},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for n, notes := range c.attempts {
				r := attemptOf(t, "7", n, io.Discard)
				must(t, r.began(n > 0))
				for _, gap := range notes {
					r.noteDoubt(gap)
				}
			}
			r := attemptOf(t, "7", len(c.attempts), io.Discard)
			must(t, r.began(true))
			if err := r.conclude(t.Context(), attempt.Result{}, nil); !errors.Is(err, statusOf(c.want)) {
				t.Errorf("the job has ended with %v, want %d", err, c.want)
			}
		})
	}
}

func TestGap_IsNotSuspectedInWorkThatHasBooted(t *testing.T) {
	t.Chdir(t.TempDir())
	r := attemptOf(t, "7", 0, io.Discard)
	must(t, r.began(false))
	must(t, os.MkdirAll(r.notes.Path(gapNote), 0o700)) // reading it fails
	if err := r.conclude(t.Context(), attempt.Result{}, nil); err != nil {
		t.Errorf("the job has ended with %v", err)
	}
}

func TestGap_OfALagCountsUnlessTheOutputHasCaughtUp(t *testing.T) {
	lag := errors.New("the output is behind")
	for name, c := range map[string]struct {
		first     func(*runner)
		restarted bool
		want      int
	}{
		"killed":                 {func(r *runner) { r.noteLag(lag) }, true, 8},
		"killed, and booted":     {func(r *runner) { r.noteLag(lag) }, false, 0},
		"failed":                 {func(r *runner) { r.noteLag(lag); r.forgetState(false) }, true, 8},
		"caught up":              {func(r *runner) { r.noteLag(lag); r.noteLag(nil) }, true, 0},
		"caught up, but doubted": {func(r *runner) { r.noteDoubt(lag); r.noteLag(lag); r.noteLag(nil) }, true, 8},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			r := attemptOf(t, "7", 0, io.Discard)
			must(t, r.began(false))
			c.first(r)
			r = attemptOf(t, "7", 1, io.Discard)
			must(t, r.began(c.restarted))
			r.noteLag(nil)
			r = attemptOf(t, "7", 2, io.Discard)
			must(t, r.began(true))
			if err := r.conclude(t.Context(), attempt.Result{}, nil); !errors.Is(err, statusOf(c.want)) {
				t.Errorf("the job has ended with %v, want %d", err, c.want)
			}
		})
	}
}
