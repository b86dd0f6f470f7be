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

func TestGap_IsNotSuspectedInWorkThatHasBooted(t *testing.T) {
	t.Chdir(t.TempDir())
	r := attemptOf(t, "7", 0, io.Discard)
	must(t, r.began(false))
	must(t, os.MkdirAll(r.notes.Path(gapNote), 0o700)) // reading it fails
	if err := r.conclude(t.Context(), attempt.Result{}, nil); err != nil {
		t.Errorf("the job has ended with %v", err)
	}
}
