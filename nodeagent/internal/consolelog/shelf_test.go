package consolelog_test

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/internal/consolelog"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const (
	shelfLimit = 1 << 20
	noLog      = "(none)"
)

var first, second = &api.Job{Id: "7", Attempt: 1}, &api.Job{Id: "8", Attempt: 1}

type shelfRig struct {
	*testing.T
	consolelog.Shelf
}

// put shelves the log of a guest that has printed the text. It does so twice, as a repeated destruction would.
func (s shelfRig) put(attempt *api.Job, l consolelog.Label, text string) {
	s.Helper()
	log := filepath.Join(s.TempDir(), "console.log")
	var err error
	if text != noLog {
		err = os.WriteFile(log, []byte(text), 0o600)
	}
	if err := cmp.Or(err, s.Put(attempt, l, log, shelfLimit), s.Put(attempt, l, log, shelfLimit)); err != nil {
		s.Fatal(err)
	}
}

func (s shelfRig) want(logs map[consolelog.Label]string) {
	s.Helper()
	for l, want := range logs {
		got := []byte(noLog)
		f, err := s.Open(l)
		if err == nil {
			got, err = io.ReadAll(f)
			err = errors.Join(err, f.Close())
		}
		if string(got) != want || err != nil && !errors.Is(err, fs.ErrNotExist) {
			s.Errorf("%v has %q and %v, want %q", l, got, err, want)
		}
	}
}

func label(guest string, epoch uint64) consolelog.Label {
	return consolelog.Label{Cluster: "c", Guest: guest, Epoch: epoch}
}

func TestShelf_KeepsLogsUntilTheAttemptEnds(t *testing.T) {
	s, other := shelfRig{t, consolelog.ShelfIn(t.TempDir())}, consolelog.Label{Cluster: "d", Guest: "g1", Epoch: 1}
	s.put(second, other, "other")
	s.put(first, label("g1", 1), "a")
	s.put(first, label("g2", 1), "b")
	s.put(first, label("g1", 2), "")
	s.put(first, label("g2", 2), noLog)
	s.want(map[consolelog.Label]string{label("g1", 1): "a", label("g2", 1): "b", label("g1", 2): "", label("g2", 2): ""})
	s.put(first, label("g1", 12), "c")
	s.put(first, label("g1", 13), "d")
	s.want(map[consolelog.Label]string{label("g1", 13): "d", label("g1", 12): "c", label("g2", 1): "b"})
	if err := s.Clear([]*api.Job{second, {Id: first.GetId(), Attempt: 2}}); err != nil {
		t.Fatal(err)
	}
	s.want(map[consolelog.Label]string{label("g1", 12): noLog, other: "other"})
}

func TestShelf_TrimsAllButTheLastTwoIncarnationsThatHaveRun(t *testing.T) {
	s, long := shelfRig{t, consolelog.ShelfIn(t.TempDir())}, strings.Repeat("line\n", 1<<20)
	for epoch, text := range []string{long, long, "", noLog, long} {
		s.put(first, label("g1", uint64(epoch+1)), text)
	}
	for epoch, want := range map[uint64]bool{1: true, 2: false, 5: false} {
		kept, err := s.Open(label("g1", epoch))
		if err != nil {
			t.Fatal(err)
		}
		at, err := kept.Seek(0, unix.SEEK_DATA)
		rest, unread := io.ReadAll(kept)
		if err := cmp.Or(err, unread, kept.Close()); err != nil || at > 0 != want || string(rest) != long[at:] {
			t.Errorf("the log of epoch %d has %d bytes from offset %d on; %v", epoch, len(rest), at, err)
		}
	}
}

func TestShelf_CopiesALogWithItsOffsetsAndItsMark(t *testing.T) {
	const trimmed = 1 << 20
	s, l := consolelog.ShelfIn(t.TempDir()), label("g1", 1)
	log, err := os.Create(filepath.Join(t.TempDir(), "console.log"))
	if err != nil {
		t.Fatal(err)
	}
	_, err = log.WriteAt([]byte("rest"), trimmed)
	err = cmp.Or(err, consolelog.Mark(log), s.Copy(first, l, log.Name(), shelfLimit), log.Close(),
		consolelog.Begin(log.Name(), shelfLimit), s.Put(first, l, log.Name(), shelfLimit)) // as after a crash of the agent
	kept, absent := s.Open(l)
	if err := cmp.Or(err, absent); err != nil {
		t.Fatal(err)
	}
	at, err := kept.Seek(0, unix.SEEK_DATA)
	rest, unread := io.ReadAll(kept)
	marked, unknown := consolelog.Incomplete(kept)
	err = cmp.Or(err, unread, unknown, kept.Close())
	if err != nil || at != trimmed || string(rest) != "rest" || !marked {
		t.Errorf("the copy has %q at %d; is it marked? %t; %v", rest, at, marked, err)
	}
}

func TestShelf_MarksALogThatItCannotCopy(t *testing.T) {
	s, l := consolelog.ShelfIn(t.TempDir()), label("g1", 1)
	if s.Copy(first, l, t.TempDir(), shelfLimit) == nil {
		t.Error("a directory was copied")
	}
	kept, err := s.Open(l)
	if err != nil {
		t.Fatal(err)
	}
	if marked, err := consolelog.Incomplete(kept); cmp.Or(err, kept.Close()) != nil || !marked {
		t.Errorf("is it marked? %t; %v", marked, err)
	}
}

func TestShelf_InventsNoLogForAGuestWhoseDirectoryIsGone(t *testing.T) {
	s := shelfRig{t, consolelog.ShelfIn(t.TempDir())}
	if err := s.Put(first, label("g1", 1), filepath.Join(t.TempDir(), "gone", "console.log"), shelfLimit); err != nil {
		t.Fatal(err)
	}
	s.want(map[consolelog.Label]string{label("g1", 1): noLog})
}

func TestShelf_RefusesAPathAsAName(t *testing.T) {
	if _, err := consolelog.ShelfIn(t.TempDir()).Open(label("x/../../journal", 1)); fault.ClassOf(err) != fault.Invalid {
		t.Errorf("got %v, want a refusal", err)
	}
}
