package capture

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/extent"
	"fermata/internal/machinetest"
	"fermata/nodeagent/internal/spill"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// spilling is a budget with a disk.
type spilling struct {
	*Budget
	dir string
}

// newSpilling returns a budget of so many slabs. change may adjust the disk.
func newSpilling(t *testing.T, slabs int64, change func(*spill.Config)) spilling {
	s := spilling{NewBudget(slabs * slabBytes), machinetest.DiskDir(t)}
	cfg := spill.Config{
		Dir: s.dir, Room: NewScratch(s.dir, 0).Unreserved, Encrypt: func() bool { return false },
		Log: hclog.NewNullLogger(),
	}
	change(&cfg)
	s.SpillTo(spill.New(cfg))
	t.Cleanup(func() {
		waittest.Until(t, longPatience, "memory and file to be given back", func() bool {
			return s.Free() == s.size && s.wholes.Load() == 0 && s.file() == ""
		})
	})
	return s
}

func asItIs(*spill.Config) {}

// file returns a path to the file on the disk, or nothing.
func (s spilling) file() string {
	all, _ := filepath.Glob("/proc/self/fd/*")
	for _, path := range all {
		if target, _ := os.Readlink(path); strings.HasPrefix(target, s.dir+"/") {
			return path
		}
	}
	return ""
}

func TestSpiller_LetsAWriterRewriteAllMemoryBeforeAnySweep(t *testing.T) {
	for name, page := range map[string]func(int) int{
		"sequential": func(i int) int { return i },
		"scattered":  func(i int) int { return i * 613 % ownPages },
	} {
		for _, anonymous := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " anonymous ", anonymous), func(t *testing.T) {
				m := trackOwn(t, anonymous)
				m.budget = newSpilling(t, 2, func(c *spill.Config) { c.Encrypt = func() bool { return anonymous } }).Budget
				m.fill(0, ownPages, 1)
				for round := range byte(2) {
					check(t, m.checkpoint(nothing, func() {
						for i := range ownPages {
							m.fill(page(i), 1, byte(i)+round)
						}
					}))
					if s := m.stats(); s.SpilledBytes < ownBytes-m.budget.size || s.PeakBytes > m.budget.size {
						t.Errorf("%+v, want what exceeds the budget on the disk", s)
					}
				}
			})
		}
	}
}

// Slots can take it all during Overdraw, and so can the first slabs of many guests.
func TestSpiller_GoesOnIfNothingInTheBudgetCanBeSpilled(t *testing.T) {
	m := filledMemory(t)
	m.budget = newSpilling(t, 2, asItIs).Budget
	m.budget.take(m.budget.size)
	defer m.budget.give(m.budget.size)
	for round := range byte(2) {
		check(t, m.checkpoint(nothing, func() { m.fill(0, ownPages, 2+round) }))
		if s := m.stats(); s.PeakBytes != slabBytes {
			t.Errorf("%+v, want one slab beyond the budget", s)
		}
	}
}

func TestSpiller_GivesAWaitingWriterTheSlabThatTheSweepFrees(t *testing.T) {
	m := filledMemory(t)
	m.budget = newSpilling(t, 2, asItIs).Budget
	m.budget.take(m.budget.size)
	defer m.budget.give(m.budget.size)
	check(t, m.Arm(t.Context(), true))
	c, err := m.Snapshot(longPatience, nil)
	check(t, err)
	defer func() { check(t, c.Close()) }()
	src, err := c.Source("ram0")
	check(t, err)
	sweep := func(from, to int64) {
		_, err := src.ReadAt(make([]byte, to-from), from)
		check(t, err)
	}
	sweep(0, pageBytes) // so that the slab of this chunk stays in memory
	m.fill(1, 1, 2)
	var writer sync.WaitGroup
	writer.Go(func() { m.fill(maxUnits, 1, 2) })
	waittest.Until(t, longPatience, "the writer to wait", c.Urgent)
	waittest.Until(t, longPatience, "the spiller to give up", func() bool {
		s := m.budget.spiller
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.running == 0
	})
	sweep(pageBytes, chunkBytes)
	if writer.Wait(); c.ended.Load() {
		t.Error("the writer has waited until the cut was given up")
	}
}

func TestSpiller_LeavesRoomToCopyAheadOfAWriter(t *testing.T) {
	m := filledMemory(t)
	m.budget = newSpilling(t, 512, asItIs).Budget
	others := m.budget.size - 2*spillReserve // which leaves less than the spared part
	m.budget.take(others)
	defer m.budget.give(others)
	check(t, m.checkpoint(nothing, func() {
		m.fill(0, maxUnits, 2)
		waittest.Until(t, longPatience, "all chunks to be saved", func() bool { return m.stats().PeakBytes > ownBytes })
	}))
}

func TestSpiller_IsExactBesideTheSweepsOfTwoGuests(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	budget := newSpilling(t, 4, asItIs)
	var guests sync.WaitGroup
	for range 2 {
		w := startWriter(t, 24<<20+3*pageBytes)
		tr := track(t, w, budget.Budget)
		guests.Go(func() {
			var base []byte
			var spilled int64
			for round := 0; round < 6 || spilled == 0 && round < 100; round++ {
				c, want := takeCut(t, w, tr, false, longPatience)
				got := sweep(t, c, base, func() { time.Sleep(5 * time.Millisecond) }) // slow storage
				if err := c.Whole(t.Context()); err != nil || !bytes.Equal(got, want) {
					t.Errorf("round %d: %v, or other content than at the cut", round, err)
				}
				_ = c.Close() // it does not fail
				c.Keep()
				base, spilled = want, spilled+c.Stats().SpilledBytes
			}
			if spilled == 0 {
				t.Error("nothing was spilled, so the test proves nothing")
			}
		})
	}
	guests.Wait()
}

func TestSpiller_LeavesWritersToTheSweepIfTheDiskFails(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	for name, change := range map[string]func(c *spill.Config, hang <-chan struct{}){
		"full":    func(c *spill.Config, _ <-chan struct{}) { c.Limit = slabBytes },
		"missing": func(c *spill.Config, _ <-chan struct{}) { c.Dir += "/gone" },
		"hanging": func(c *spill.Config, hang <-chan struct{}) {
			c.Room = func() (int64, error) { <-hang; return 1 << 30, nil }
		},
	} {
		t.Run(name, func(t *testing.T) {
			hang := make(chan struct{})
			defer close(hang)
			w := startWriter(t, 32<<20)
			tr := track(t, w, newSpilling(t, 4, func(c *spill.Config) { change(c, hang) }).Budget)
			for range 2 {
				c, want := takeCut(t, w, tr, true, longPatience)
				waittest.Until(t, longPatience, "a writer to wait", c.Urgent)
				differ(t, sweep(t, c, nil, nothing), want)
				check(t, c.Close())
			}
			c, _ := takeCut(t, w, tr, true, 50*time.Millisecond)
			waittest.Until(t, longPatience, "the cut to be given up for its writer", c.ended.Load)
			w.awaitWrites(1000)
			check(t, c.Close())
		})
	}
}

func TestSpiller_FailsOneCutIfTheDiskChangesData(t *testing.T) {
	m, budget := filledMemory(t), newSpilling(t, 2, asItIs)
	m.budget = budget.Budget
	err := m.checkpoint(nothing, func() {
		m.fill(0, ownPages, 2)
		f, err := os.OpenFile(budget.file(), os.O_WRONLY, 0)
		check(t, err)
		waittest.Until(t, longPatience, "the disk to rest", budget.rests)
		_, err = f.WriteAt([]byte{7}, 0)
		check(t, err)
		check(t, f.Close())
	})
	if err == nil || !strings.Contains(err.Error(), "other bytes") || budget.spiller.ready() {
		t.Errorf("%v, and the disk is used again: %t", err, budget.spiller.ready())
	}
	m.mustCheckpoint()
}

func (s spilling) rests() bool {
	s.spiller.mu.Lock()
	defer s.spiller.mu.Unlock()
	return s.spiller.running == 0
}

func TestSpiller_WritesNoExcludedMemoryAndNothingOfEarlierCuts(t *testing.T) {
	const secret = 0x5e
	m, budget := filledMemory(t), newSpilling(t, 3, asItIs)
	m.budget = budget.Budget
	m.fill(0, ownPages, secret)
	check(t, m.checkpoint(nothing, func() { m.fill(0, ownPages, 2) })) // which leaves it in the slabs
	waittest.Until(t, longPatience, "the file to go", func() bool { return budget.file() == "" })
	var hidden extent.Set
	for page := 100; page < ownPages; page += maxUnits {
		m.fill(page, 1, secret)
		hidden.Add(extent.Extent{Off: int64(page) * pageBytes, Len: pageBytes})
	}
	check(t, m.Arm(t.Context(), true))
	c, err := m.Snapshot(longPatience, Hidden{"ram0": hidden})
	check(t, err)
	defer func() { check(t, c.Close()) }()
	for page := 300; page < ownPages; page += maxUnits { // into slots, which leaves gaps in the slabs
		m.fill(page, 1, 3)
	}
	m.fill(0, ownPages, 3)
	waittest.Until(t, longPatience, "the disk to rest", budget.rests)
	onDisk, err := os.ReadFile(budget.file())
	check(t, err)
	if bytes.IndexByte(onDisk, secret) >= 0 || bytes.IndexByte(onDisk, 2) < 0 {
		t.Error("the disk has the secret, or lacks the pre-images")
	}
}
