package pacer

import (
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// scarcity is a pacer on a simulated clock. Its pieces take a millisecond each, and its node has the load that the
// test says.
type scarcity struct {
	*Pacer
	guests load // others does not count the pieces
}

func newScarcity(processors int, guests load) *scarcity {
	s := &scarcity{guests: guests}
	var looked time.Time
	s.Pacer = newPacer(processors, func() (load, bool) {
		if time.Since(looked) < lookEvery {
			return load{}, false
		}
		looked = time.Now()
		l := s.guests
		l.others += s.running
		return l, true
	})
	return s
}

// full is a node of two processors whose guests want both, and wait for them for a share of their time.
func full(share float64) *scarcity { return newScarcity(2, load{starved: share, wanted: 2, others: 2}) }

// work has a worker for each processor do pieces for so long, and returns how many were busy on average.
func (s *scarcity) work(t *testing.T, d time.Duration, hurry func() bool) float64 {
	var pieces atomic.Int64
	var workers sync.WaitGroup
	begun := time.Now()
	for range s.online {
		workers.Go(func() {
			for time.Since(begun) < d {
				if err := s.Do(hurry, func() error { time.Sleep(time.Millisecond); pieces.Add(1); return nil }); err != nil {
					t.Error(err)
				}
			}
		})
	}
	workers.Wait()
	return float64(pieces.Load()) / float64(time.Since(begun)/time.Millisecond)
}

func never() bool { return false }

func TestPacer_ScalesWithTheProcessorsThatGuestsLeave(t *testing.T) {
	for name, tc := range map[string]struct {
		processors int
		guests     load
		urgent     bool
		busy       float64
	}{
		"idle guests":               {2, load{wanted: 0.1}, false, 2},
		"one busy guest":            {2, load{wanted: 1.1, others: 1}, false, 1},
		"busy guests":               {2, load{wanted: 2, starved: 0.1, others: 2}, false, 1},
		"starved guests":            {2, load{wanted: 2, starved: 0.5, others: 2}, false, 2.0 / 3},
		"a writer waits":            {2, load{wanted: 2, starved: 0.5, others: 2}, true, 2},
		"half of a large node":      {32, load{wanted: 16, others: 16}, false, 16},
		"guests starve each other":  {32, load{wanted: 16, starved: 0.5, others: 16}, false, 16},
		"other jobs have the rest":  {32, load{wanted: 16, starved: 0.5, others: 32}, false, 4 * 2.0 / 3},
		"all of a large node":       {32, load{wanted: 32, starved: 0.1, others: 32}, false, 4},
		"a writer waits on that":    {32, load{wanted: 32, starved: 0.5, others: 32}, true, 32},
		"twice as many processors":  {64, load{wanted: 64, starved: 0.1, others: 64}, false, 8},
		"a kernel without counters": {4, load{}, false, 4},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScarcity(tc.processors, tc.guests)
				busy := s.work(t, 100*time.Millisecond, func() bool { return tc.urgent })
				if math.Abs(busy/tc.busy-1) > 0.1 {
					t.Errorf("%.2f workers were busy, want %.2f", busy, tc.busy)
				}
			})
		})
	}
}

func TestPacer_StopsRestingWhenGuestsHaveProcessorsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := full(0.5)
		s.work(t, shortFor, never)
		s.guests.starved = 0.1
		s.work(t, shortFor+2*lookEvery, never)
		if busy := s.work(t, 100*time.Millisecond, never); busy < 0.99 {
			t.Errorf("%.2f workers were busy, want one without rest", busy)
		}
	})
}

func TestPacer_LetsNoHangingPieceHoldUpOthers(t *testing.T) {
	for _, tc := range []struct {
		before           int // pieces that hang
		hurryAfter, want time.Duration
	}{{1, time.Hour, longestPiece}, {1, lookEvery, lookEvery}, {4, lookEvery, lookEvery}} {
		synctest.Test(t, func(t *testing.T) {
			s, hangs := full(0.1), make(chan error)
			defer close(hangs)
			for range tc.before {
				go func() { _ = s.Beside(func() error { return <-hangs }) }()
			}
			synctest.Wait()
			begun := time.Now()
			err := s.Do(func() bool { return time.Since(begun) >= tc.hurryAfter }, func() error { return nil })
			if waited := time.Since(begun); err != nil || waited < tc.want || waited > tc.want+restSlice {
				t.Errorf("%v after %s, want the piece to run after %s", err, waited, tc.want)
			}
		})
	}
}

func TestPacer_LetsGuestsCatchUpBehindACut(t *testing.T) {
	for _, tc := range []struct {
		name        string
		share       float64
		least, most time.Duration
	}{
		{"processors to spare", 0.01, 0, 0},
		{"busy", 0.1, calmLooks * lookEvery, calmLooks*lookEvery + restSlice},
		{"starved", 0.5, catchUp, catchUp + lookEvery},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun := time.Now()
				if full(tc.share).LetCatchUp(never); time.Since(begun) < tc.least || time.Since(begun) > tc.most {
					t.Errorf("waited for %s, want %s to %s", time.Since(begun), tc.least, tc.most)
				}
			})
		})
	}
}

func TestPacer_PassesErrorsOnAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want, begun := errors.New("no such memory"), time.Now()
		err := full(0.5).Do(never, func() error { time.Sleep(time.Millisecond); return want })
		if !errors.Is(err, want) || time.Since(begun) > time.Millisecond {
			t.Errorf("error = %v after %s, want that of the work, at once", err, time.Since(begun))
		}
	})
}
