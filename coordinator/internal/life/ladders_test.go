package life

import (
	"testing"
	"time"

	"fermata/protocol/fault"
)

var withTiers = Outlook{Left: time.Minute, Stable: time.Second, Tiers: true}

func TestLadders_ShareAFailureAmongTheDrainsOfOneClusterThatOverlap(t *testing.T) {
	var all Ladders
	first, leaveFirst := all.Join("web", time.Time{})
	second, leaveSecond := all.Join("web", time.Time{})
	other, _ := all.Join("db", time.Time{})
	alone, _ := (*Ladders)(nil).Join("web", time.Time{})
	first.Failed(first.Next(withTiers), fault.Wrap(fault.Deadline, ErrOvertaken, ""), withTiers.Left)
	leaveFirst()
	if got := second.Next(withTiers); got != (Rung{Transient: true}) {
		t.Errorf("the second drain begins with %+v, want the tiers", got)
	}
	leaveSecond()
	later, _ := all.Join("web", time.Time{})
	for name, l := range map[string]*Ladder{"of another cluster": other, "that shares nothing": alone, "later on": later} {
		if got := l.Next(withTiers); got != (Rung{}) {
			t.Errorf("a drain %s begins with %+v, want the repository", name, got)
		}
	}
}

// An outage of a few seconds must not use up the tries of all drains at once.
func TestLadders_LeaveEachDrainItsOwnTries(t *testing.T) {
	var all Ladders
	for drain := range 3 {
		l, _ := all.Join("web", time.Time{})
		tries := 0
		for again := true; again; tries++ {
			_, again = l.Failed(l.Next(withTiers), fault.New(fault.NoSpace, "it is full"), withTiers.Left)
		}
		if tries != maxFailures {
			t.Errorf("drain %d has %d tries, want %d", drain, tries, maxFailures)
		}
	}
}

func TestLadder_PlansForTheFirstDeadlineThatHasNotPassed(t *testing.T) {
	var all Ladders
	now := time.Now()
	l, _ := all.Join("web", now.Add(time.Hour))
	all.Join("web", now.Add(2*time.Hour))
	all.Join("web", time.Time{})
	all.Join("db", now.Add(time.Second))
	all.Join("web", now.Add(time.Minute))
	_, cancel := all.Join("web", now.Add(time.Second))
	cancel()
	for after, want := range map[time.Duration]time.Duration{
		0: time.Minute, 2 * time.Minute: time.Hour, 90 * time.Minute: time.Hour,
	} {
		if got := l.Deadline(now.Add(after)).Sub(now); got != want {
			t.Errorf("after %s, it plans for %s, want %s", after, got, want)
		}
	}
}
