package pacer

import (
	"testing"
	"time"
)

func TestPacer_SeldomRetriesWhatStarvesGuests(t *testing.T) {
	s := newScarcity(0)
	starved := 0
	for s.at < 10*time.Second { // the guests starve whenever the work is not paced
		if s.share = 0; !s.now().Before(s.short) {
			s.share = 0.5
			starved++
		}
		s.work(t, time.Millisecond, never)
	}
	if starved > 200 {
		t.Errorf("the guests were starved for %d ms of 10 s, want at most 200", starved)
	}
	s.share = 0
	s.work(t, longestShort+lookEvery, never)
	if rests := s.work(t, time.Second, never); rests > 0 {
		t.Errorf("beside guests that have processors %.2f of the time is rest, want none", rests)
	}
}
