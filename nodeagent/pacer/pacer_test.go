package pacer

import (
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// scarcity is a pacer whose pieces take a millisecond each, and whose guests wait for a
// processor for as large a part of their time as the test says.
type scarcity struct {
	*Pacer
	share  float64       // of time that guests wait
	at     time.Duration // on the clock
	looked time.Duration // when, on the clock
	rested time.Duration
}

func newScarcity(share float64) *scarcity {
	s := &scarcity{share: share, looked: math.MinInt64 / 2}
	s.Pacer = newPacer(func() (float64, bool) {
		if s.at-s.looked < lookEvery {
			return 0, false
		}
		s.looked = s.at
		return s.share, true
	})
	s.Pacer.now = func() time.Time { return time.Unix(0, 0).Add(s.at) }
	s.Pacer.sleep = func(d time.Duration) { s.rested += d; s.at += d }
	return s
}

// work does pieces for so long, and returns for how much of it there was rest.
func (s *scarcity) work(t *testing.T, d time.Duration, hurry func() bool) (rests float64) {
	t.Helper()
	s.rested = 0
	begun := s.at
	for s.at-begun < d {
		if err := s.Do(hurry, func() error { s.at += time.Millisecond; return nil }); err != nil {
			t.Fatal(err)
		}
	}
	return float64(s.rested) / float64(s.at-begun)
}

func never() bool { return false }

func TestPacer_RestsWhileGuestsAreStarved(t *testing.T) {
	s := newScarcity(0.5)
	if rests := s.work(t, time.Second, never); rests < 0.3 || rests > 0.36 {
		t.Errorf("beside starved guests %.2f of the time is rest, want a third", rests)
	}
	s.share = 0.1
	s.work(t, shortFor+2*lookEvery, never)
	if rests := s.work(t, time.Second, never); rests > 0 {
		t.Errorf("beside guests that have processors %.2f of the time is rest, want none", rests)
	}
}

func TestPacer_DoesNotRestWhileSomebodyWaits(t *testing.T) {
	s := newScarcity(0.5)
	if rests := s.work(t, time.Second, func() bool { return true }); rests > 0 {
		t.Errorf("%.2f of the time was rest while somebody waited", rests)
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
			s := newScarcity(tc.share)
			if s.LetCatchUp(never); s.rested < tc.least || s.rested > tc.most {
				t.Errorf("waited for %s, want %s to %s", s.rested, tc.least, tc.most)
			}
		})
	}
}

func TestPacer_PassesErrorsOnAtOnce(t *testing.T) {
	s := newScarcity(0.5)
	want := errors.New("no such memory")
	err := s.Do(never, func() error { s.at += time.Millisecond; return want })
	if !errors.Is(err, want) || s.rested > 0 {
		t.Errorf("error = %v after a rest of %s, want that of the work, at once", err, s.rested)
	}
}

func TestPacer_OneAtATimeWhileProcessorsAreShort(t *testing.T) {
	for _, tc := range []struct {
		name     string
		share    float64
		together bool
	}{{"short", 0.5, false}, {"to spare", 0, true}} {
		t.Run(tc.name, func(t *testing.T) {
			p := newPacer(func() (float64, bool) { return tc.share, true })
			enough := 100 * time.Millisecond // for the other to come, if it may
			if tc.together {
				enough = 10 * time.Second
			}
			var now atomic.Int32
			met := make(chan struct{}) // closed when two are at work
			var wg sync.WaitGroup
			for range 2 {
				wg.Go(func() {
					_ = p.Do(never, func() error {
						defer now.Add(-1)
						if now.Add(1) == 2 {
							close(met)
						}
						select {
						case <-met:
						case <-time.After(enough):
						}
						return nil
					})
				})
			}
			wg.Wait()
			select {
			case <-met:
				if !tc.together {
					t.Error("two pieces were done at a time")
				}
			default:
				if tc.together {
					t.Error("one piece waited for the other")
				}
			}
		})
	}
}
