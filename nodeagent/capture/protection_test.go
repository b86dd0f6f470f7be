package capture

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/uffd"
)

const ownBytes = 4 * chunkBytes

// ownMemory is memory of the test's own process that plays a guest's, with its Tracker.
type ownMemory struct {
	*Tracker
	t    *testing.T
	mem  []byte
	kept []byte // content at the last cut that was kept
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// memoryFile returns a file in memory with the given content.
func memoryFile(t *testing.T, content []byte) *os.File {
	t.Helper()
	fd, err := unix.MemfdCreate("test", unix.MFD_CLOEXEC)
	check(t, err)
	f := os.NewFile(uintptr(fd), "test")
	_, err = f.Write(content)
	check(t, err)
	return f
}

// trackOwn maps anonymous or shared memory and tracks it. Anonymous memory may get huge pages, as in QEMU.
func trackOwn(t *testing.T, anonymous bool) *ownMemory {
	t.Helper()
	b, mem := mapOwn(t, anonymous)
	r, err := locate(os.Getpid(), b)
	check(t, err)
	u, err := uffd.New()
	check(t, err)
	check(t, u.Register(uffd.Range{Addr: b.Addr, Len: ownBytes}))
	m := &ownMemory{Tracker: NewBudget(64<<20).newTracker(u, []*region{r}), t: t, mem: mem}
	m.pid = os.Getpid()
	m.start()
	t.Cleanup(func() { check(t, m.Close()) })
	return m
}

func mapOwn(t *testing.T, anonymous bool) (Block, []byte) {
	t.Helper()
	mustrun.Need(t, mustrun.UFFD)
	b := Block{Name: "ram0", Size: ownBytes}
	fd, flags := -1, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS
	if !anonymous {
		b.File = memoryFile(t, make([]byte, ownBytes))
		fd, flags = int(b.File.Fd()), unix.MAP_SHARED
	}
	mapped, err := unix.Mmap(fd, 0, ownBytes+chunkBytes, unix.PROT_READ|unix.PROT_WRITE, flags)
	check(t, err)
	t.Cleanup(func() { check(t, unix.Munmap(mapped)) })
	mem := mapped[:ownBytes]
	b.Addr = uint64(reflect.ValueOf(mem).Pointer())
	if anonymous {
		skip := -b.Addr % chunkBytes
		mem, b.Addr = mapped[skip:][:ownBytes], b.Addr+skip
		_ = unix.Madvise(mem, unix.MADV_HUGEPAGE) // fails on a kernel without huge pages
		b.Offset = int64(b.Addr)
		b.File, err = os.Open(fmt.Sprintf("/proc/%d/mem", os.Getpid()))
		check(t, err)
	}
	return b, mem
}

func (m *ownMemory) pages(first, n int) []byte { return m.mem[first*pageBytes:][:n*pageBytes] }

// fill writes to pages from a system call, because the Go runtime would wait for a goroutine that waits in a
// page fault.
func (m *ownMemory) fill(first, n int, value byte) {
	m.t.Helper()
	f := memoryFile(m.t, bytes.Repeat([]byte{value}, n*pageBytes))
	_, err := f.ReadAt(m.pages(first, n), 0)
	check(m.t, errors.Join(err, f.Close()))
}

// discard does what QEMU does when a balloon inflates.
func (m *ownMemory) discard(first, n int) {
	m.t.Helper()
	check(m.t, unix.Madvise(m.pages(first, n), unix.MADV_DONTNEED))
}

// checkpoint takes a cut and reads it, with the given disturbances before and after the cut. It keeps the cut
// unless that reports an error, and fails the test if a cut that it keeps is wrong.
func (m *ownMemory) checkpoint(beforeCut, afterCut func()) error {
	m.t.Helper()
	check(m.t, m.Arm(m.t.Context(), false))
	beforeCut()
	c, err := m.Snapshot(longPatience, nil)
	check(m.t, err)
	defer func() { check(m.t, c.Close()) }()
	if m.relay != nil { // missing pages must fault in a system call; see fill
		check(m.t, memoryFile(m.t, m.mem).Close())
	}
	want := bytes.Clone(m.mem)
	afterCut()
	src, err := c.Source("ram0")
	check(m.t, err)
	got := make([]byte, ownBytes)
	copy(got, m.kept)
	for e := range src.Data().All() {
		if _, err := src.ReadAt(got[e.Off:e.End()], e.Off); err != nil {
			return err
		}
	}
	if err := c.Whole(m.t.Context()); err != nil {
		return err
	}
	for page := range ownBytes / pageBytes {
		if at := page * pageBytes; !bytes.Equal(got[at:][:pageBytes], want[at:][:pageBytes]) {
			m.t.Fatalf("the cut is whole, but page %d holds %d, want %d", page, got[at], want[at])
		}
	}
	c.Keep()
	m.kept = got
	return nil
}

func nothing() {}

func (m *ownMemory) mustCheckpoint() {
	m.t.Helper()
	check(m.t, m.checkpoint(nothing, nothing))
}

func TestTracker_ProtectsAnonymousPagesThatDoNotExist(t *testing.T) {
	m := trackOwn(t, true)
	m.fill(3, 1, 1)
	check(t, m.checkpoint(func() { m.fill(maxUnits+8, 1, 2) }, func() { m.fill(maxUnits+100, 1, 3) }))
	m.fill(3*maxUnits+5, 1, 4)
	m.mustCheckpoint()
}

func TestTracker_TakesWhatWasDiscardedBetweenCuts(t *testing.T) {
	m := trackOwn(t, true)
	m.fill(0, ownBytes/pageBytes, 1)
	m.mustCheckpoint()
	m.discard(0, 1) // the page with which Check asks for the registration
	m.fill(0, 1, 2)
	m.discard(maxUnits+7, 2)
	m.fill(maxUnits+7, 1, 3)
	m.discard(2*maxUnits, maxUnits)
	m.mustCheckpoint()
	check(t, m.checkpoint(nothing, func() { m.fill(2*maxUnits+9, 1, 4) })) // it is protected again
	m.mustCheckpoint()
}

func TestSnapshot_FailsIfMemoryIsDiscardedMeanwhile(t *testing.T) {
	const changed, unchanged = maxUnits + 100, 2*maxUnits + 100
	lose := func(page int) func(*ownMemory) {
		return func(m *ownMemory) { m.discard(page, 1); m.fill(page, 1, 9) }
	}
	// A fault opens the neighbours of its page as well, and their loss does not show afterwards.
	conceal := func(page int) func(*ownMemory) { return func(m *ownMemory) { m.fill(page+1, 1, 8) } }
	for name, tc := range map[string]struct{ before, after []func(*ownMemory) }{
		"unchanged chunk": {before: []func(*ownMemory){lose(unchanged)}},
		"concealed in an unchanged chunk": {
			before: []func(*ownMemory){lose(unchanged)}, after: []func(*ownMemory){conceal(unchanged)},
		},
		"before the sweep":   {after: []func(*ownMemory){lose(changed)}},
		"before a pre-image": {after: []func(*ownMemory){lose(changed), conceal(changed)}},
	} {
		t.Run(name, func(t *testing.T) {
			m := trackOwn(t, true)
			m.fill(0, ownBytes/pageBytes, 1)
			m.mustCheckpoint()
			m.fill(changed, 1, 2)
			all := func(steps []func(*ownMemory)) func() {
				return func() {
					for _, step := range steps {
						step(m)
					}
				}
			}
			if err := m.checkpoint(all(tc.before), all(tc.after)); !errors.Is(err, ErrExposed) {
				t.Errorf("checkpoint: %v, want ErrExposed", err)
			}
			m.mustCheckpoint()
		})
	}
}

func TestTracker_NoticesThatAnonymousMemoryWasRevoked(t *testing.T) {
	m := trackOwn(t, true)
	m.mustCheckpoint()
	fd, ranges := m.Held()
	check(t, uffd.Revoke(os.Getpid(), fd, ranges))
	if err := m.Check(); !errors.Is(err, uffd.ErrRevoked) {
		t.Errorf("check: %v, want ErrRevoked", err)
	}
}

// impatient is a context that ends after it was asked a number of times.
type impatient struct {
	context.Context
	cancel context.CancelFunc
	left   int
}

func (c *impatient) Err() error {
	if c.left--; c.left < 0 {
		c.cancel()
	}
	return c.Context.Err()
}

func TestTracker_ContinuesAnInterruptedFirstProtection(t *testing.T) {
	m := trackOwn(t, false)
	for attempt := range ownBytes/chunkBytes - 1 { // each has time for one chunk
		ctx, cancel := context.WithCancel(t.Context())
		if err := m.Arm(&impatient{ctx, cancel, 1}, true); !errors.Is(err, context.Canceled) {
			t.Fatalf("arm: %v, want it interrupted", err)
		}
		if got := m.stripes[0].protected; got != attempt+1 {
			t.Fatalf("%d chunks are protected after %d attempts", got, attempt+1)
		}
		m.fill(0, 1, byte(attempt+1))
	}
	check(t, m.checkpoint(nothing, func() { m.fill(0, ownBytes/pageBytes, 7) }))
}

func TestTracker_DividesLargeMemoryAmongProcessors(t *testing.T) {
	m := trackOwn(t, true)
	m.stripes = stripesOf(m.regions, 3)
	const last = ownBytes/pageBytes - 1
	m.fill(0, last+1, 1)
	check(t, m.checkpoint(nothing, func() { m.fill(0, last+1, 2) }))
	m.mustCheckpoint()
	if err := m.checkpoint(func() { m.discard(last, 1) }, nothing); !errors.Is(err, ErrExposed) {
		t.Errorf("checkpoint: %v, want ErrExposed", err)
	}
	m.mustCheckpoint()
}

// procNumber returns the number that follows a label in a file of /proc/self.
func procNumber(t *testing.T, file, label string) (n int) {
	t.Helper()
	text, err := os.ReadFile("/proc/self/" + file)
	check(t, err)
	_, rest, _ := strings.Cut(string(text), label)
	_, err = fmt.Sscan(rest, &n)
	check(t, err)
	return n
}

// TestTracker_TakesWhatKSMHasMerged proves most on a kernel whose replace_page drops the protection. The latest
// stable kernels keep it.
func TestTracker_TakesWhatKSMHasMerged(t *testing.T) {
	mustrun.Need(t, mustrun.KSM)
	m := trackOwn(t, true)
	m.fill(0, ownBytes/pageBytes, 1)
	m.mustCheckpoint()
	check(t, unix.Madvise(m.mem, unix.MADV_MERGEABLE))
	waittest.Until(t, 10*longPatience, "KSM to merge all pages", func() bool {
		return procNumber(t, "ksm_merging_pages", "") >= ownBytes/pageBytes
	})
	for chunk := range ownBytes / chunkBytes {
		m.fill(chunk*maxUnits+10, 1, byte(2+chunk)) // all differ, so that KSM has nothing more to merge
	}
	m.mustCheckpoint()
}

func TestTracker_SurvivesSwap(t *testing.T) {
	mustrun.Need(t, mustrun.Swap)
	for name, anonymous := range map[string]bool{"anonymous": true, "shared": false} {
		t.Run(name, func(t *testing.T) {
			m := trackOwn(t, anonymous)
			pageOut := func() {
				check(t, unix.Madvise(m.mem, unix.MADV_POPULATE_READ)) // only mapped pages can be paged out
				waittest.Until(t, longPatience, "memory to go to swap", func() bool {
					check(t, unix.Madvise(m.mem, unix.MADV_PAGEOUT))
					return procNumber(t, "smaps_rollup", "Swap:")<<10 >= ownBytes/2
				})
			}
			m.fill(0, ownBytes/pageBytes, 1)
			pageOut()
			check(t, m.checkpoint(nothing, func() { pageOut(); m.fill(10, 1, 2) }))
			pageOut()
			m.fill(2*maxUnits, 1, 3)
			check(t, m.checkpoint(pageOut, func() { pageOut(); m.fill(2*maxUnits+20, 1, 4) }))
			m.mustCheckpoint()
		})
	}
}
