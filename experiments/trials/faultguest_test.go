package trials

import (
	"fmt"
	"slices"
	"time"

	"fermata/experiments/trials/internal/witness"
)

// Times for which a guest is kept from running, at least.
const (
	stoppedTime = 3 * time.Second
	// downTime is twice what a real-time clock may lose at a boot. It is read and set in whole seconds.
	downTime = 10 * time.Second
)

// wantSilence lets a time pass by the bystander's datagrams. The peer must get none of the struck guest's meanwhile.
func (s *scene) wantSilence(pulse *witness.Flow, length time.Duration) {
	s.Helper()
	const perSecond = 10 // at most; see Witness.Trickle
	pass := func(d time.Duration) {
		s.peer.await(s.trickles[1], len(s.peer.received(s.trickles[1]))+int(d.Seconds()*perSecond))
	}
	pass(time.Second) // for those that are on their way
	before := len(s.peer.received(pulse))
	pass(length - time.Second)
	if more := len(s.peer.received(pulse)) - before; more > 0 {
		s.Errorf("%s has sent %d datagrams while it should not run", s.struck.name, more)
	}
}

// pulse lets the struck guest send datagrams to the peer whenever it runs.
func (s *scene) pulse() *witness.Flow {
	s.Helper()
	f := s.trickle(s.struck, s.peer)
	s.peer.await(f, 0)
	return f
}

// awaitBoot waits for a new boot of the struck guest, whose real-time clock must have run on.
func (s *scene) awaitBoot() {
	s.Helper()
	before := s.struck.first
	s.struck.connect()
	now := s.struck.first
	if now.Boot == before.Boot {
		s.Errorf("%s has not booted again", s.struck.name)
	}
	least, most := now.asked.Sub(before.answered), now.answered.Sub(before.asked)
	if ran := now.RTC.Sub(before.RTC); ran < least-downTime/2 || ran > most+downTime/2 {
		s.Errorf("the real-time clock of %s has advanced by %s, want %s to %s", s.struck.name, ran, least, most)
	}
}

// kills shows that the disk keeps an unflushed write, even under a watch.
func kills(s *scene) {
	pulse := s.pulse()
	s.inject("disk-watch" + onGuest)
	s.struck.wantIO("a", firstDisk.writes(0, "a"))
	s.strike()
	s.wantSilence(pulse, downTime)
	s.end()
	s.awaitBoot()
	s.struck.wantIO("a", firstDisk.reads(0, 1))
	s.wantHits(1, 1, 0)
}

func resets(s *scene) {
	s.struck.wantIO("a", firstDisk.writes(0, "a"))
	s.strike()
	s.awaitEnd()
	s.awaitBoot()
	s.struck.wantIO("a", firstDisk.reads(0, 1))
	s.wantHits(1, 1, 0)
}

// flood sends the struck guest more than its queue takes without a fault. That must not hold up the sender's datagrams
// for the bystander. The result waits for all of the flood.
func (s *scene) flood() (await func()) {
	s.Helper()
	const count = 3 << 20 / witness.FrameBytes
	f := s.flow(s.peer, s.struck, witness.AimedPort)
	s.peer.send(f, count)
	s.wantPassage(s.peer, s.bystander, witness.AimedPort)
	return func() {
		s.Helper()
		s.wantArrivals(s.struck, lastOf(f, s.peer, s.struck), span(0, count))
	}
}

// standsStill checks what pause and freeze have in common: the guest does not run, and no frame is lost.
func (s *scene) standsStill() (stood time.Duration) {
	s.Helper()
	pulse := s.pulse()
	s.strike()
	awaitFlood := s.flood()
	s.wantSilence(pulse, stoppedTime)
	stood = s.end()
	awaitFlood()
	got := s.peer.await(pulse, len(s.peer.received(pulse)))
	s.wantArrivals(s.peer, got, span(0, len(got)-1))
	s.wantHits(1, 1, 0)
	return stood
}

func pauses(s *scene) {
	stood := s.standsStill()
	now := s.struck.look()
	s.wantClocksRan(s.struck, now, stood)
	s.struck.first.Uptime, s.struck.first.RTC = now.Uptime, now.RTC
	s.struck.first.asked, s.struck.first.answered = now.asked, now.answered
}

// freezes leaves it to scene.play to check that the clocks have run.
func freezes(s *scene) {
	s.standsStill()
	if gap := s.struck.look().Gap; gap < stoppedTime-time.Second {
		s.Errorf("the clock of %s has jumped by at most %s, want %s", s.struck.name, gap, stoppedTime)
	}
}

func slows(s *scene) {
	s.strike()
	share := begin[float64](s.struck, "Spin", 3*time.Second)()
	if speed := s.fault.GetFault().GetSpeed(); share <= 0 || share > 3*speed { // other load only lowers it
		s.Errorf("%s has run for %.2f of the time, want %.2f", s.struck.name, share, speed)
	}
	awaitFlood := s.flood()
	s.end()
	awaitFlood()
	s.wantHits(1, 1, 0)
}

func flips(s *scene) {
	s.strike(fmt.Sprintf("memory=%#x+%d", s.struck.first.Page, witness.PageBytes))
	s.awaitEnd()
	s.struck.first.Flipped = s.struck.look().Flipped
	var seen []string
	for _, b := range s.struck.first.Flipped {
		seen = append(seen, fmt.Sprintf("%s: flipped bit %d at %#x", s.struck.name, b.Number, b.Address))
	}
	slices.Sort(seen)
	count := int(s.fault.GetFault().GetCount())
	if said := slices.Sorted(slices.Values(s.fault.GetDetails())); len(seen) != count || !slices.Equal(seen, said) {
		s.Errorf("the guest sees %q, and the fault reports %q; want the same %d bits", seen, said, count)
	}
	s.wantHits(count, count, 0)
}

// wantStep compares a step of the struck guest's wall clock with so many of the fault's. A step is as inexact as the
// guest agent is slow.
func (s *scene) wantStep(got time.Duration, times int64) {
	s.Helper()
	if want := time.Duration(times*s.fault.GetFault().GetStepMs()) * time.Millisecond; (got - want).Abs() > time.Minute {
		s.Errorf("the wall clock of %s is off by %s, want %s", s.struck.name, got, want)
	}
}

// wantFinalStep is wantStep after the fault. The guest agent sets the real-time clock, too.
func (s *scene) wantFinalStep(times int64) {
	s.Helper()
	now, first := s.struck.look(), &s.struck.first
	s.wantStep(now.Offset, times)
	ran := now.Uptime - first.Uptime
	s.wantStep(now.RTC.Sub(first.RTC)-ran, times)
	first.Offset, first.RTC = now.Offset, now.RTC
	first.Uptime, first.asked, first.answered = now.Uptime, now.asked, now.answered
	s.wantHits(1, 1, 0)
}

func stepsForGood(s *scene) {
	s.strike()
	s.awaitEnd()
	s.wantFinalStep(1)
}

func stepsUntilCleared(s *scene) {
	s.strike()
	s.wantStep(s.struck.look().Offset, 1)
	s.end()
	s.wantFinalStep(0)
}

func stepsForATime(s *scene) {
	s.strike()
	s.awaitEnd()
	s.wantStep(s.struck.look().Step, 1)
	s.wantFinalStep(0)
}
