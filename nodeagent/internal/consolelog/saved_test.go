package consolelog

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"fermata/protocol/api"
)

// lineage is a guest that is restored from each checkpoint.
type lineage struct {
	*testing.T
	dir, log string
	epoch    uint64
	saved    []byte
}

func newLineage(t *testing.T) *lineage {
	dir := t.TempDir()
	return &lineage{T: t, dir: dir, log: filepath.Join(dir, "console.log")}
}

func (l *lineage) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

// run lets the next incarnation print a text before the cut. after changes its log before it is saved.
func (l *lineage) run(text []byte, after func(log *os.File) error) []*api.ConsoleChunk {
	l.Helper()
	log, err := os.Create(l.log)
	l.must(err)
	defer log.Close()
	_, err = log.Write(text)
	l.epoch++
	cut := CutAt(l.log, l.epoch)
	_, late := log.WriteString("after the cut\n")
	if l.must(errors.Join(err, late)); after != nil {
		l.must(after(log))
	}
	l.saved, err = cut.Save(l.dir)
	l.must(errors.Join(err, Place(l.dir, l.saved)))
	pieces, err := Placed(l.dir)
	l.must(err)
	return pieces
}

func (l *lineage) want(pieces []*api.ConsoleChunk, want ...string) {
	l.Helper()
	var got []string
	for _, p := range pieces {
		got = append(got, fmt.Sprintf("%d: %d+%d %t", p.SavedIn, p.Offset, len(p.Data), p.Incomplete))
	}
	if !slices.Equal(got, want) {
		l.Errorf("epoch, offset, length and incompleteness: %q, want %q", got, want)
	}
}

func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // it never fails
	return b
}

func TestSave_HasAllIncarnationsUpToTheirCuts(t *testing.T) {
	l := newLineage(t)
	l.run([]byte("one\ntw"), nil)
	l.run(nil, func(log *os.File) error { return os.Remove(log.Name()) })
	pieces := l.run([]byte("o\n"), nil)
	l.want(pieces, "1: 0+6 false", "2: 0+0 false", "3: 0+2 false")
	if text := string(pieces[0].Data) + string(pieces[2].Data); text != "one\ntwo\n" {
		t.Errorf("the checkpoint has %q", text)
	}
	l.must(Place(l.dir, nil))
	l.want(l.run(nil, nil), "4: 0+0 false")
}

func TestSave_ShowsWhereItsOutputBegins(t *testing.T) {
	l, long := newLineage(t), noise(savedBytes+3*pageBytes+5)
	pieces := l.run(long, nil)
	if l.want(pieces, "1: 16384+4190213 false"); !bytes.HasSuffix(long, pieces[0].Data) {
		t.Error("the checkpoint has other data")
	}
	l.want(l.run(long[:pageBytes], nil), "1: 20480+4186117 false", "2: 0+4096 false")
	l.want(l.run(long[:savedBytes-pageBytes-2*pieceCost], nil), "1: 4206597+0 false", "2: 0+4096 false",
		"3: 0+4190080 false")
	if len(l.saved) > MaxSavedBytes {
		t.Errorf("%d bytes cannot be restored", len(l.saved))
	}
}

func TestSave_ShowsWhatTheNodeHasLost(t *testing.T) {
	for _, c := range []struct {
		damage func(*os.File) error
		want   string
	}{
		{Mark, "1: 0+65536 true"},
		{func(log *os.File) error { return os.Remove(log.Name()) }, "1: 65536+0 true"},
		{func(log *os.File) error { return log.Truncate(5) }, "1: 65536+0 true"},
		{func(log *os.File) error { return Trim(log.Name(), 4*pageBytes) }, "1: 57344+8192 false"},
		{func(log *os.File) error { return Trim(log.Name(), 0) }, "1: 65536+0 false"},
	} {
		l := newLineage(t)
		l.want(l.run(noise(16*pageBytes), c.damage), c.want)
	}
}

func TestSave_RepeatsThePagesOfThePreviousCheckpoint(t *testing.T) {
	long := noise(savedBytes + 100*pageBytes)
	pages := map[string]bool{}
	for _, size := range []int{savedBytes + 1000, savedBytes + 50*pageBytes + 77} {
		l, known := newLineage(t), len(pages)
		l.run(long[:size], nil)
		for page := range slices.Chunk(l.saved, pageBytes) {
			pages[string(page)] = true
		}
		if added := len(pages) - known; known > 0 && added > 53 {
			t.Errorf("50 pages of output have added %d pages", added)
		}
	}
}
