package pager

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/imageio/damage"
)

// A read that takes this long counts as a problem: guestPatience if somebody waits for it, and otherwise piecePatience.
const (
	guestPatience = 3 * time.Second
	piecePatience = 15 * time.Second
)

// Progress says how far the memory of a guest has come. A Server counts only what it has done itself.
type Progress struct {
	MissingBytes  int64         `json:"missing_bytes"`
	Faults        int64         `json:"faults"`         // units for which the guest has waited
	DemandedBytes int64         `json:"demanded_bytes"` // their data
	LoadedBytes   int64         `json:"loaded_bytes"`   // all data
	LongestWait   time.Duration `json:"longest_wait"`
	Complete      bool          `json:"complete"` // the Server is not needed any more
	Waiting       bool          `json:"waiting"`  // the guest waits because of the problem
	Damaged       bool          `json:"damaged"`  // the problem is damage in the repository
}

// account is what a Server knows about its work.
type account struct {
	Progress
	blocks  []Block
	arrived [][]bool // by block and unit; the record may have more, if other guests share it
	missing int      // number of units
	begun   time.Time
	touched []place // units for which the guest has waited soon after begun
	waits   map[place]*waiter

	broken       error     // why faults cannot be answered
	pieceSince   time.Time // since when the background is loading a piece; zero: it is not
	pieceFailure error
}

// waiter is a unit for which somebody waits.
type waiter struct {
	since   time.Time
	byGuest bool
	failure error // of the last attempt
}

func newAccount(m *memory) account {
	a := account{waits: map[place]*waiter{}}
	for i, b := range m.blocks {
		a.blocks, a.arrived = append(a.blocks, b.Block), append(a.arrived, make([]bool, b.units()))
		a.missing, a.MissingBytes = a.missing+b.units(), a.MissingBytes+b.Image.Size
		flags := make([]byte, b.units())
		_, _ = b.record.ReadAt(flags, 0) // load reports the error
		for unit, flag := range flags {
			if flag != 0 {
				a.arrive(place{i, unit}, 1, 0)
			}
		}
	}
	return a
}

func (a *account) has(p place, n int) bool {
	return !slices.Contains(a.arrived[p.block][p.unit:][:n], false)
}

// arrive notes that n units from p on have arrived, with so many bytes of data.
func (a *account) arrive(p place, n int, loaded int64) {
	a.LoadedBytes += loaded
	for unit := p.unit; unit < p.unit+n; unit++ {
		if !a.arrived[p.block][unit] {
			a.arrived[p.block][unit] = true
			a.missing, a.MissingBytes = a.missing-1, a.MissingBytes-a.blocks[p.block].unit(unit).Len
		}
	}
}

// beginWait notes that somebody waits for a unit, and reports whether nobody has done so yet.
func (a *account) beginWait(p place, byGuest bool) (first bool) {
	if first = a.waits[p] == nil; first {
		a.waits[p] = &waiter{since: time.Now()}
	}
	if w := a.waits[p]; byGuest && !w.byGuest {
		w.byGuest = true
		if a.Faults++; time.Since(a.begun) < touchedWithin && len(a.touched) < maxTouched {
			a.touched = append(a.touched, p)
		}
	}
	return first
}

// tried notes the result of an attempt to load a unit for which somebody waits.
func (a *account) tried(p place, loaded int64, err error) {
	w := a.waits[p]
	if w.failure = err; err != nil {
		return
	}
	delete(a.waits, p)
	if w.byGuest {
		a.DemandedBytes, a.LongestWait = a.DemandedBytes+loaded, max(a.LongestWait, time.Since(w.since))
	}
}

// Status returns the progress, and why data does not arrive.
func (s *Server) Status() (Progress, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := &s.account
	p := a.Progress
	if p.Complete = s.phase != filling; p.Complete {
		return p, nil
	}
	p.Waiting = a.broken != nil
	problem := cmp.Or(a.broken, a.pieceFailure, silence(a.pieceSince, piecePatience))
	for _, w := range a.waits {
		err := cmp.Or(w.failure, silence(w.since, guestPatience))
		if p.Waiting = p.Waiting || err != nil && w.byGuest; err != nil && !isDamage(problem) {
			problem = err
		}
	}
	p.Damaged = isDamage(problem)
	return p, problem
}

// silence returns an error if a read that began at since has taken longer than patience.
func silence(since time.Time, patience time.Duration) error {
	if since.IsZero() || time.Since(since) < patience {
		return nil
	}
	return fmt.Errorf("the repository has not answered for more than %s", patience)
}

func isDamage(err error) bool { return errors.Is(err, damage.ErrCorrupt) }
