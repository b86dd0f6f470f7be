package capture

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
	"fermata/vmm/uffd"
)

const longPatience = 20 * time.Second

// track returns a Tracker for the memory of a writer.
func track(t testing.TB, w *writer, budget *Budget) *Tracker {
	t.Helper()
	tr, err := budget.Track(t.Context(), uffd.Process{PID: w.cmd.Process.Pid}, []Block{w.block()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := tr.Close(); err != nil {
			t.Error(err)
		}
	})
	return tr
}

// takeCut takes a cut and returns it, together with the content of memory at that instant.
func takeCut(t testing.TB, w *writer, tr *Tracker, full bool, patience time.Duration) (*Snapshot, []byte) {
	t.Helper()
	if err := tr.Arm(t.Context(), full); err != nil {
		t.Fatal(err)
	}
	if rand.IntN(2) == 0 {
		if err := tr.Rearm(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	w.stop()
	c, err := tr.Snapshot(patience, nil)
	if err != nil {
		t.Fatal(err)
	}
	want := w.memory()
	w.cont()
	return c, want
}

// sweep returns the memory at a cut. It starts with the memory at the cut's base and reads
// everything that the cut takes, urgent chunks first, with several workers like the repository's
// writer.
func sweep(t testing.TB, c *Snapshot, base []byte, pause func()) []byte {
	t.Helper()
	src, err := c.Source("ram0")
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, src.Size())
	if !src.Full() {
		copy(got, base)
	}
	var chunks []int64
	for e := range src.Data().All() {
		for off := e.Off; off < e.End(); off += chunkBytes {
			chunks = append(chunks, off)
		}
	}
	rand.Shuffle(len(chunks), func(i, j int) { chunks[i], chunks[j] = chunks[j], chunks[i] })
	var mu sync.Mutex
	taken := map[int64]bool{}
	next := func() (int64, bool) {
		mu.Lock()
		defer mu.Unlock()
		if off, ok := src.Urgent(); ok && !taken[off] {
			taken[off] = true
			return off, true
		}
		for _, off := range chunks {
			if !taken[off] {
				taken[off] = true
				return off, true
			}
		}
		return 0, false
	}
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for off, ok := next(); ok; off, ok = next() {
				pause()
				if _, err := src.ReadAt(got[off:min(off+chunkBytes, src.Size())], off); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	return got
}

// without returns a copy of memory in which the hidden ranges are zero.
func without(memory []byte, hidden extent.Set) []byte {
	memory = bytes.Clone(memory)
	for e := range hidden.All() {
		clear(memory[e.Off:e.End()])
	}
	return memory
}

// TestSnapshot_Hides takes several cuts of a paused guest and hides different ranges each time. A chunk
// must be taken again if its hidden ranges have changed, although nobody has written to it.
func TestSnapshot_Hides(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t, 16<<20)
	w.awaitWrites(2000)
	tr := track(t, w, NewBudget(64<<20))
	w.stop()
	defer w.cont()
	memory := w.memory()
	at := func(page, pages int64) extent.Extent {
		return extent.Extent{Off: page * pageBytes, Len: pages * pageBytes}
	}
	first, second := extent.Of(at(3, 2), at(510, 5)), extent.Of(at(3, 1), at(3000, 700))
	var base []byte
	for i, c := range []struct {
		hidden extent.Set
		keep   bool
		taken  int64 // number of chunks
	}{
		{first, true, 8},
		{first, true, 0},
		{second, false, 5}, // this checkpoint fails
		{second, true, 5},
		{second, true, 0},
		{extent.Set{}, true, 4},
	} {
		if err := tr.Arm(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		cut, err := tr.Snapshot(longPatience, Hidden{"ram0": c.hidden})
		if err != nil {
			t.Fatal(err)
		}
		got := sweep(t, cut, base, func() {})
		differ(t, got, without(memory, c.hidden))
		if taken := cut.Stats().TakenBytes / chunkBytes; taken != c.taken {
			t.Errorf("cut %d took %d chunks, want %d", i, taken, c.taken)
		}
		if err := cut.Close(); err != nil {
			t.Fatal(err)
		}
		if c.keep {
			cut.Keep()
			base = got
		}
	}
}

// unreadable maps 16 pages filled with ones and unmaps pages 4 to 7, so that reading them fails. It
// returns the memory file of this process and the offset of the first page in it.
func unreadable(t *testing.T) (memory *os.File, at int64) {
	t.Helper()
	mapped, err := mapAnonymous(16*pageBytes, extent.Set{})
	if err != nil {
		t.Fatal(err)
	}
	for i := range mapped {
		mapped[i] = 1
	}
	if err := unmapPart(mapped[4*pageBytes : 8*pageBytes]); err != nil {
		t.Fatal(err)
	}
	// Under its usual name, the range that is not mapped would count as a hole.
	memory, err = os.Open("/proc/thread-self/../../mem")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(memory.Close(), unmapPart(mapped[:4*pageBytes]), unmapPart(mapped[8*pageBytes:])); err != nil {
			t.Error(err)
		}
	})
	return memory, addressOf(mapped)
}

// TestHidden_IsNotRead hides memory that cannot be read.
func TestHidden_IsNotRead(t *testing.T) {
	memory, at := unreadable(t)
	const size = 16 * pageBytes
	hidden := extent.Of(extent.Extent{Off: 4 * pageBytes, Len: 4 * pageBytes})
	want := without(bytes.Repeat([]byte{1}, size), hidden)

	r := &region{name: "ram0", file: memory, base: at, size: size}
	for _, c := range []struct{ off, n int }{{0, size}, {5 * pageBytes, pageBytes}, {3*pageBytes + 7, 2 * pageBytes}, {7 * pageBytes, 9 * pageBytes}} {
		got := bytes.Repeat([]byte{9}, c.n)
		if err := r.readFor(&Snapshot{hidden: Hidden{"ram0": hidden}}, got, int64(c.off)); err != nil || !bytes.Equal(got, want[c.off:c.off+c.n]) {
			t.Errorf("read of %d bytes at %d: %v, or other content than expected", c.n, c.off, err)
		}
	}
	if err := r.readFor(&Snapshot{}, make([]byte, size), 0); err == nil {
		t.Error("the memory can be read without hiding it, so the test proves nothing")
	}

	budget := NewBudget(1 << 20)
	copied, err := budget.CopyFile(t.Context(), memory, at, size, hidden)
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, size)
	if _, err := copied.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) || copied.Data().Overlaps(extent.Extent{Off: 5 * pageBytes, Len: 1}) {
		t.Errorf("copy: %v, or other content than expected", err)
	}
	if err := copied.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := budget.CopyFile(t.Context(), memory, at, size, extent.Set{}); err == nil {
		t.Error("the memory can be copied without hiding it, so the test proves nothing")
	}
}

// differ fails the test if an image differs from the memory at its cut.
func differ(t testing.TB, got, want []byte) {
	t.Helper()
	if bytes.Equal(got, want) {
		return
	}
	for off := 0; off < len(want); off += pageBytes {
		if !bytes.Equal(got[off:off+pageBytes], want[off:off+pageBytes]) {
			t.Fatalf("page %d of the image differs from the memory at the cut", off/pageBytes)
		}
	}
}

// TestSnapshot_IsTheMemoryOfItsInstant compares every image, full or incremental, byte by byte with the
// memory of the writer while it was paused.
func TestSnapshot_IsTheMemoryOfItsInstant(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	rounds := 200
	if testing.Short() {
		rounds = 20
	}
	w := startWriter(t, 32<<20+3*pageBytes) // the last chunk is shorter than the others
	budget := NewBudget(64 << 20)
	tr := track(t, w, budget)
	var base []byte
	var incremental, faults int
	for round := range rounds {
		full := base == nil || rand.IntN(10) == 0
		c, want := takeCut(t, w, tr, full, longPatience)
		slow := time.Duration(rand.IntN(1000)) * time.Microsecond
		got := sweep(t, c, base, func() { time.Sleep(slow) }) // simulates slow storage
		differ(t, got, want)
		faults += int(c.Stats().WriteFaults)
		if err := c.Close(); err != nil {
			t.Fatal(err)
		}
		if !c.full {
			incremental++
		}
		if rand.IntN(4) > 0 { // else the checkpoint has failed
			c.Keep()
			base = want
		}
		if t.Failed() {
			t.Fatalf("round %d", round)
		}
		w.awaitWrites(uint64(rand.IntN(200)))
	}
	if incremental == 0 || faults == 0 {
		t.Errorf("%d incremental cuts and %d faults, want some of both, or the test proves nothing", incremental, faults)
	}
	if free := budget.Free(); free != 64<<20 {
		t.Errorf("budget has %d bytes left, want all", free)
	}
}

// TestSnapshot_TakesOnlyWhatWasWritten checks that an incremental cut takes the chunks that were written
// to since its base, and no others.
func TestSnapshot_TakesOnlyWhatWasWritten(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t, 64<<20)
	tr := track(t, w, NewBudget(64<<20))
	c, want := takeCut(t, w, tr, true, longPatience)
	differ(t, sweep(t, c, nil, func() {}), want)
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	c.Keep()
	w.stop() // so that memory does not change while it is compared
	defer w.cont()
	before := c.Stats()
	if err := tr.Arm(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	c2, err := tr.Snapshot(longPatience, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer c2.Close()
	src, err := c2.Source("ram0")
	if err != nil {
		t.Fatal(err)
	}
	if got := src.Data(); !got.Equal(src.Changed()) || src.Full() {
		t.Errorf("the incremental cut takes %s, but %s has changed", got, src.Changed())
	}
	if before.TakenBytes == 0 {
		t.Error("the first cut reports that it took nothing")
	}
	for e := range extent.Of(extent.Extent{Len: src.Size()}).Subtract(src.Changed()).All() {
		if !bytes.Equal(want[e.Off:e.End()], w.memory()[e.Off:e.End()]) {
			t.Errorf("memory at %s has changed, but the cut does not list it", e)
		}
	}
}

// TestSnapshot_WriterWaitsWhenTheBudgetIsUsedUp lets the writer change far more memory than the budget
// has room for.
func TestSnapshot_WriterWaitsWhenTheBudgetIsUsedUp(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t, 64<<20)
	budget := NewBudget(slabBytes)
	tr := track(t, w, budget)
	w.awaitWrites(5000)
	c, want := takeCut(t, w, tr, true, longPatience)
	got := sweep(t, c, nil, func() { time.Sleep(2 * time.Millisecond) }) // slow storage
	differ(t, got, want)
	s := c.Stats()
	if s.PeakBytes > slabBytes || s.PeakBytes < slabBytes/2 {
		t.Errorf("pre-images took %d bytes, want nearly the budget of %d", s.PeakBytes, slabBytes)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	w.awaitWrites(1000)
}

// TestSnapshot_IsGivenUpForTheGuest never sweeps a cut. When the writer has waited for the cut's
// patience, it must be able to continue.
func TestSnapshot_IsGivenUpForTheGuest(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t, 64<<20)
	tr := track(t, w, NewBudget(0))
	w.awaitWrites(1000)
	c, _ := takeCut(t, w, tr, true, 100*time.Millisecond)
	w.awaitWrites(1000) // although nothing sweeps the cut
	src, err := c.Source("ram0")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := src.ReadAt(make([]byte, chunkBytes), 0); !errors.Is(err, ErrStalled) {
		t.Errorf("read of an abandoned cut: %v, want ErrStalled", err)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	// The next cut contains everything that the abandoned one would have contained.
	c, want := takeCut(t, w, tr, true, longPatience)
	differ(t, sweep(t, c, nil, func() {}), want)
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestTracker_EndsWithItsGuest(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t, 16<<20)
	tr := track(t, w, NewBudget(16<<20))
	c, _ := takeCut(t, w, tr, true, longPatience)
	w.end()
	src, err := c.Source("ram0")
	if err != nil {
		t.Fatal(err)
	}
	// The file is still there, so the sweep may well succeed; it must not hang.
	_, _ = src.ReadAt(make([]byte, chunkBytes), 0)
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-tr.served:
	case <-time.After(10 * time.Second):
		t.Fatal("the Tracker still waits for faults of a process that has ended")
	}
	if err := tr.Arm(t.Context(), false); err == nil {
		t.Error("Arm succeeded for a process that has ended")
	}
}

// TestTracker_EndsIfMemoryCannotBeRead lets the saving of a pre-image fail, at a fault and at the
// cut itself. The writer must be able to continue.
func TestTracker_EndsIfMemoryCannotBeRead(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	for name, written := range map[string]bool{"at a fault": false, "at the cut": true} {
		t.Run(name, func(t *testing.T) {
			w := startWriter(t, 16<<20)
			block := w.block()
			if err := block.File.Close(); err != nil {
				t.Fatal(err)
			}
			var err error
			if block.File, err = os.OpenFile(w.file.Name(), os.O_WRONLY, 0); err != nil {
				t.Fatal(err)
			}
			budget := NewBudget(64 << 20)
			tr, err := budget.Track(t.Context(), uffd.Process{PID: w.cmd.Process.Pid}, []Block{block})
			if err != nil {
				t.Fatal(err)
			}
			w.stop()
			if err := tr.Arm(t.Context(), true); err != nil {
				t.Fatal(err)
			}
			if written {
				w.cont()
				w.awaitWrites(100)
				w.stop()
			}
			if _, err := tr.Snapshot(longPatience, nil); (err != nil) != written {
				t.Errorf("cut: %v, want an error: %t", err, written)
			}
			w.cont()
			w.awaitWrites(1000)
			if tr.Err() == nil {
				t.Error("tracking goes on, so the test proves nothing")
			}
			if err := tr.Close(); err != nil {
				t.Error(err)
			}
			if free := budget.Free(); free != 64<<20 {
				t.Errorf("budget has %d bytes left, want all", free)
			}
		})
	}
}

func TestTracker_CloseLetsTheGuestRun(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t, 16<<20)
	budget := NewBudget(0)
	tr, err := budget.Track(t.Context(), uffd.Process{PID: w.cmd.Process.Pid}, []Block{w.block()})
	if err != nil {
		t.Fatal(err)
	}
	takeCut(t, w, tr, true, longPatience)
	if err := tr.Close(); err != nil { // writers are blocked, because the budget is empty
		t.Fatal(err)
	}
	w.awaitWrites(1000)
	if err := tr.Close(); err != nil {
		t.Errorf("second Close: %v", err)
	}
}

func TestTrack_RefusesWhatIsNotMapped(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t, 16<<20)
	other, err := os.CreateTemp("/dev/shm", "fermata-capture-test-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(other.Name())
	_, err = NewBudget(0).Track(context.Background(), uffd.Process{PID: w.cmd.Process.Pid}, []Block{{Name: "ram0", File: other, Size: 16 << 20}})
	if err == nil {
		t.Fatal("Track accepted a file that the process does not map")
	}
	w.awaitWrites(100)
}
