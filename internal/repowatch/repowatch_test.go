package repowatch

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"fermata/internal/quota"
)

func TestLook_NeedsTheRecord(t *testing.T) {
	record := filepath.Join(t.TempDir(), "record")
	if got := look(record); !strings.Contains(got.Problem, "is its file system mounted?") {
		t.Errorf("an empty mount point: %+v", got)
	}
	if err := os.WriteFile(record, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if got := look(record); got.Problem != "" || got.TotalBytes == 0 || got.Created.IsZero() {
		t.Errorf("a repository: %+v", got)
	}
	if got := look(filepath.Join(record, "below")); !strings.Contains(got.Problem, "not a directory") {
		t.Errorf("an error is not absence: %+v", got)
	}
}

func TestWatch_ReportsAHangAndItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		answers, seen, looks := make(chan Sight), make(chan Sight, 10), make(chan bool, 10)
		hang := func() Sight {
			looks <- true
			return <-answers
		}
		go watch(ctx, "/repo", time.Second, hang, func(s Sight) { seen <- s })
		if got := <-seen; !strings.Contains(got.Problem, "/repo has not answered") || !got.Changed {
			t.Errorf("while it hangs: %+v", got)
		}
		time.Sleep(time.Hour)
		if len(looks) != 1 {
			t.Errorf("%d looks hang, want one", len(looks))
		}
		answers <- Sight{TotalBytes: 1}
		if got := <-seen; got.Problem != "" || !got.Changed {
			t.Errorf("after the hang: %+v", got)
		}
		answers <- Sight{TotalBytes: 2}
		if got := <-seen; got.Changed {
			t.Errorf("with the same problem as before: %+v", got)
		}
		cancel()
	})
}

func TestSight_GoesByTheTightestQuota(t *testing.T) {
	got := Sight{FreeBytes: 940, TotalBytes: 1000}.within([]quota.Quota{
		{Bytes: quota.Amount{Used: 10, Hard: 20}},
		{Bytes: quota.Amount{Used: 60, Soft: 50, Hard: 500}, Files: quota.Amount{Used: 3}},
		{Bytes: quota.Amount{Used: 1, Hard: 900}, Files: quota.Amount{Used: 3, Hard: 4}},
	})
	if want := (Sight{TotalBytes: 50, FreeFiles: 1, TotalFiles: 4}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestWatchRoom_KnowsTheAgeDespiteANewRecord(t *testing.T) {
	dir, long := t.TempDir(), time.Unix(1e9, 0)
	record, packs := filepath.Join(dir, "record"), filepath.Join(dir, packsName)
	if err := errors.Join(os.Mkdir(packs, 0o700), os.Chtimes(packs, long, long)); err != nil {
		t.Fatal(err)
	}
	if got := look(record); !strings.Contains(got.Problem, "fermata repo repair") {
		t.Errorf("without the record: %+v", got)
	}
	if err := os.WriteFile(record, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	WatchRoom(ctx, record, time.Hour, func(s Sight) {
		if cancel(); !s.Created.Equal(long) {
			t.Errorf("got %+v", s)
		}
	})
}
