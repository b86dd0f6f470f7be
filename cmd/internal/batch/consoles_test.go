package batch

import (
	"errors"
	"io"
	"os"
	"reflect"
	"strings"
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/fault"
)

func TestProgress_ReachesTheNextAttemptUnlessItIsUnreadable(t *testing.T) {
	t.Chdir(t.TempDir())
	recall := func(n int) (*runner, attempt.Earlier) {
		r := attemptOf(t, "7", n, io.Discard)
		must(t, r.began(true))
		return r, r.recallProgress()
	}
	r, earlier := recall(1)
	if earlier != (attempt.Earlier{}) {
		t.Errorf("a job in a new directory: %+v", earlier)
	}
	r.forget()
	earlier = r.recallProgress()
	if !reflect.DeepEqual(earlier, attempt.Earlier{Progress: &attempt.Progress{}, Gap: true}) {
		t.Errorf("a requeued job that can keep no notes: %+v", earlier)
	}
	noted := attempt.Progress{Guests: map[string]attempt.Mark{"g1": {Position: attempt.Position{Epoch: 2, Offset: 9}}}}
	_, before := consoles{r}.Write([]byte("noted\n"))
	must(t, errors.Join(before, r.noteProgress(noted)))
	_, err := consoles{r}.Write([]byte("not noted\n"))
	must(t, err)
	if _, earlier := recall(2); earlier.Unnoted != "not noted\n" {
		t.Errorf("after a kill: %+v", earlier)
	}
	r.noteGap(errors.New("lines are missing"))
	r.forgetState(false)
	if r, earlier = recall(2); !reflect.DeepEqual(earlier, attempt.Earlier{Progress: &noted, Gap: true}) {
		t.Errorf("after a failure: %+v", earlier)
	}
	must(t, os.WriteFile(r.notes.Path(progressNote), nil, 0o600))
	if _, earlier = recall(3); !reflect.DeepEqual(earlier.Progress, &attempt.Progress{}) {
		t.Errorf("with a damaged note, %+v counts as copied", earlier.Progress)
	}
}

// attemptOnAFullDisk returns one whose guests have booted, and have printed a line that only the copy has.
func attemptOnAFullDisk(t *testing.T) *runner {
	t.Helper()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	must(t, err)
	t.Cleanup(func() { _ = full.Close() })
	r := attemptOf(t, "7", 0, full)
	must(t, r.began(false))
	_, err = consoles{r}.Write([]byte("line\n"))
	must(t, err)
	return r
}

func wantClass(t *testing.T, err error, want fault.Class) {
	t.Helper()
	if fault.ClassOf(err) != want {
		t.Errorf("got %v, want an error of class %v", err, want)
	}
}

func TestConclude_KeepsOnlyTheCopyIfTheOutputOfAFinishedJobHasFailed(t *testing.T) {
	t.Chdir(t.TempDir())
	r := attemptOnAFullDisk(t)
	wantClass(t, r.conclude(t.Context(), attempt.Result{}, nil), fault.NoSpace)
	if _, err := os.Stat(r.notes.Path(ownerNote)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the job has left notes of work that is over: %v", err)
	}
	wantClass(t, attemptOf(t, "7", 0, io.Discard).began(false), fault.Exists)
	must(t, os.Remove(r.notes.Path(consoleNote)))
	must(t, attemptOf(t, "7", 0, io.Discard).began(false))
}

func TestConclude_KeepsTheCopyOfAFailedJobFromTheNextBoot(t *testing.T) {
	t.Chdir(t.TempDir())
	wantClass(t, attemptOnAFullDisk(t).conclude(t.Context(), attempt.Result{Status: 3}, nil), fault.NoSpace)
	wantClass(t, attemptOf(t, "7", 0, io.Discard).began(false), fault.Exists)
	var rest strings.Builder
	r := attemptOf(t, "7", 0, &rest)
	if must(t, errors.Join(r.began(true), r.closeStreams())); rest.String() != "line\n" {
		t.Errorf("a job that continues has shown %q", rest.String())
	}
}

func TestConclude_KeepsTheCopyIfTheAttemptHasFailedToo(t *testing.T) {
	t.Chdir(t.TempDir())
	var notices strings.Builder
	r := attemptOnAFullDisk(t)
	r.env.Stderr = &notices
	wantClass(t, r.conclude(t.Context(), attempt.Result{}, fault.New(fault.Aborted, "g1 has failed")), fault.Aborted)
	if !strings.Contains(notices.String(), r.notes.Path(consoleNote)) {
		t.Errorf("the job has not named its copy: %q", &notices)
	}
	wantClass(t, attemptOf(t, "8", 0, io.Discard).began(false), fault.Exists)
}

func TestBegan_RefusesNoRequeuedJobForACopyThatItKeepsOrMayDiscard(t *testing.T) {
	for id, want := range map[string]string{"7": "line\n", "8": ""} {
		t.Chdir(t.TempDir())
		wantClass(t, attemptOnAFullDisk(t).conclude(t.Context(), attempt.Result{Status: 3}, nil), fault.NoSpace)
		var shown strings.Builder
		r := attemptOf(t, id, 1, &shown)
		r.request.FreshOnce = true
		if must(t, errors.Join(r.began(false), r.closeStreams())); shown.String() != want {
			t.Errorf("job %s has shown %q", id, &shown)
		}
	}
}

func TestConclude_GivesUpTheCopyOnceItHasBeenShown(t *testing.T) {
	t.Chdir(t.TempDir())
	failed := fault.New(fault.Aborted, "g1 has failed")
	wantClass(t, attemptOnAFullDisk(t).conclude(t.Context(), attempt.Result{}, failed), fault.Aborted)
	for range 2 {
		refused := attemptOf(t, "8", 0, io.Discard)
		wantClass(t, refused.conclude(t.Context(), attempt.Result{}, refused.began(false)), fault.Exists)
	}
	r := attemptOf(t, "7", 1, io.Discard)
	must(t, r.began(false))
	wantClass(t, r.conclude(t.Context(), attempt.Result{}, failed), fault.Aborted)
	must(t, attemptOf(t, "8", 0, io.Discard).began(false))
}

func TestConclude_PausesOnlyIfTheOutputOrItsCopyHasTheLines(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	must(t, err)
	defer full.Close()
	for _, copied := range []bool{true, false} {
		t.Chdir(t.TempDir())
		r := attemptOf(t, "7", 0, full)
		if must(t, r.began(false)); !copied {
			must(t, os.Mkdir(r.notes.Path(consoleNote), 0o700))
		}
		_, err = consoles{r}.Write([]byte("line\n"))
		must(t, err)
		err = r.conclude(t.Context(), attempt.Result{Outcome: attempt.Paused, Interrupted: true}, nil)
		if errors.Is(err, statusOf(exitPaused)) != copied {
			t.Errorf("with a copy (%t), the job has ended with %v", copied, err)
		}
	}
}
