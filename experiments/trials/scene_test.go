package trials

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/experiments/labrun"
	"fermata/experiments/trials/internal/witness"
	"fermata/protocol/api"
	"fermata/protocol/injection"
)

// scene is one run of a faultRow. Faults aim at the struck guest, or at its link with the peer. The bystander exchanges
// datagrams with the peer all the time.
type scene struct {
	*testing.T
	stage
	row faultRow

	struck, peer, bystander *informant

	flows    uint32           // made so far
	trickles [2]*witness.Flow // to and from the bystander
	fault    *api.Injection   // the row's, when last seen
	begun    time.Time        // when the fault was in force, at the latest
}

// Blocks that rows leave alone.
const (
	keptBlock  = 200 // is written before the fault, and never flushed
	probeBlock = 201
)

// play rolls back to a checkpoint, and runs the row with the guests of these names.
func (s *scene) play(checkpoint, struck, peer, bystander string) {
	_, err := s.operator.Rollback(s.Context(), checkpoint)
	s.check(err)
	connected := func(name string) *informant {
		o := &informant{stage: s.stage, t: s.T, name: name}
		o.connect()
		return o
	}
	s.struck, s.peer, s.bystander = connected(struck), connected(peer), connected(bystander)
	s.bystander.wantIO("k", secondDisk.writes(keptBlock, "k"))
	s.trickles = [2]*witness.Flow{s.trickle(s.peer, s.bystander), s.trickle(s.bystander, s.peer)}

	s.row.measure(s)

	if s.fault == nil || s.fault.GetActive() {
		s.Fatalf("the row has not seen its fault through: %v", s.fault)
	}
	s.wantBystanderUnaware()
	s.wantUnchanged(s.peer)
	s.wantUnchanged(s.struck)
	s.wantClearLink(s.struck, s.peer)
	s.wantWorkingDisks(s.struck)
}

// parseFault reads a text such as "drop one-way count=2". A fault that needs a time outlasts the test by default.
func parseFault(text string) (*api.Fault, error) {
	words, f := strings.Fields("kind="+text), &api.Fault{Seed: 1}
	for _, word := range words {
		key, value, valued := strings.Cut(word, "=")
		if !valued {
			value = "true"
		}
		if err := injection.Set(f, key, value); err != nil {
			return nil, err
		}
	}
	if kind, err := injection.KindOf(f.GetKind()); err == nil && kind.Lasts() && f.GetForMs() == 0 {
		f.ForMs = uint64(time.Hour.Milliseconds())
	}
	return f, injection.Check(f)
}

func (s *scene) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// inject begins a fault, in whose text STRUCK and PEER stand for these guests.
func (s *scene) inject(text string) *api.Injection {
	s.Helper()
	f, err := parseFault(strings.NewReplacer("STRUCK", s.struck.name, "PEER", s.peer.name).Replace(text))
	s.check(err)
	in, err := s.operator.Inject(s.Context(), s.cluster, f)
	s.check(err)
	return in
}

// strike begins the row's fault, with further keys.
func (s *scene) strike(keys ...string) {
	s.Helper()
	s.fault = s.inject(s.row.fault + " " + strings.Join(keys, " "))
	s.begun = time.Now()
}

// awaitHits waits until a fault has at least n hits, and returns it.
func (s *scene) awaitHits(in *api.Injection, n int) *api.Injection {
	s.Helper()
	what := fmt.Sprintf("%d hits of %s", n, injection.Text(in.GetFault()))
	s.check(labrun.Poll(s.Context(), stepBudget, what, func() (bool, error) {
		all, err := s.operator.Injections(s.Context(), s.cluster)
		for _, other := range all {
			if other.GetId() == in.GetId() {
				in = other
			}
		}
		return in.GetHits() >= uint64(n), err
	}))
	return in
}

// end asks the bystander while the row's fault is in force, and clears it. It returns how long it has lasted at least.
func (s *scene) end() time.Duration {
	s.Helper()
	s.wantBystanderUnaware()
	lasted := time.Since(s.begun)
	_, err := s.operator.Clear(s.Context(), s.cluster, s.fault.GetId())
	s.check(err)
	s.awaitEnd()
	return lasted
}

// awaitEnd waits until the row's fault has ended, which must report no failure.
func (s *scene) awaitEnd() {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), stepBudget)
	defer cancel()
	var err error
	s.fault, err = s.operator.Wait(ctx, s.fault)
	s.check(err)
}

// wantHits compares the hits of the row's fault: in all, at the struck guest and at the peer.
func (s *scene) wantHits(all, struck, peer int) {
	s.Helper()
	got := maps.Clone(s.fault.GetGuestHits())
	want := map[string]uint64{s.struck.name: uint64(struck), s.peer.name: uint64(peer)}
	for _, hits := range []map[string]uint64{got, want} {
		maps.DeleteFunc(hits, func(_ string, n uint64) bool { return n == 0 })
	}
	if s.fault.GetHits() != uint64(all) || !maps.Equal(got, want) {
		s.Errorf("the fault reports %d hits, %v; want %d, %v", s.fault.GetHits(), got, all, want)
	}
}

func (s *scene) flow(from, to *informant, port uint16) *witness.Flow {
	s.flows++
	return &witness.Flow{ID: s.flows, From: from.first.Address, To: to.first.Address, Port: port}
}

func (s *scene) trickle(from, to *informant) *witness.Flow {
	s.Helper()
	f := s.flow(from, to, witness.AimedPort)
	begin[witness.None](from, "Trickle", *f)()
	return f
}

func (s *scene) wantArrivals(at *informant, got []witness.Arrival, want string) {
	s.Helper()
	if numbersOf(got) != want {
		s.Errorf("%s has received %q, want %q", at.name, numbersOf(got), want)
	}
}

// wantPassage sends more datagrams than a throttled link keeps. All must arrive, and so all earlier ones have.
func (s *scene) wantPassage(from, to *informant, port uint16) {
	s.Helper()
	const last = 29
	f := s.flow(from, to, port)
	from.send(f, last+1)
	s.wantArrivals(to, to.await(f, last), span(0, last))
}

func (s *scene) wantClearLink(a, b *informant) {
	s.Helper()
	s.wantPassage(a, b, witness.AimedPort)
	s.wantPassage(b, a, witness.AimedPort)
}

func (s *scene) wantWorkingDisks(o *informant) {
	s.Helper()
	o.wantIO("pq.pq", firstDisk.writes(probeBlock, "p"), secondDisk.writes(probeBlock, "q"), firstDisk.flush(),
		firstDisk.reads(probeBlock, 1), secondDisk.reads(probeBlock, 1))
}

func (s *scene) wantBystanderUnaware() {
	s.Helper()
	s.wantClearLink(s.peer, s.bystander)
	for i, at := range []*informant{s.bystander, s.peer} {
		got := at.await(s.trickles[i], len(at.received(s.trickles[i])))
		s.wantArrivals(at, got, span(0, len(got)-1))
	}
	s.wantWorkingDisks(s.bystander)
	s.bystander.wantIO("k", secondDisk.reads(keptBlock, 1))
	s.wantUnchanged(s.bystander)
}

// wantUnchanged compares a guest's boot, memory and clocks with informant.first. A row that changes one of these on
// purpose moves that on.
func (s *scene) wantUnchanged(o *informant) {
	s.Helper()
	now := o.look()
	if now.Boot != o.first.Boot || !slices.Equal(now.Flipped, o.first.Flipped) ||
		(now.Offset-o.first.Offset).Abs() > time.Second {
		s.Errorf("%s has changed from %+v to %+v", o.name, o.first.State, now.State)
	}
	s.wantClocksRan(o, now, 0)
}

// drift is how far a guest's monotonic clock may be off after a time. The guest has measured its frequency itself.
func drift(d time.Duration) time.Duration { return 100*time.Millisecond + d/50 }

// wantClocksRan checks that a guest's clocks have followed the host's since informant.first, but for a time in which
// they stood still. A slow answer only widens the bounds.
func (s *scene) wantClocksRan(o *informant, now sight, stood time.Duration) {
	s.Helper()
	least, most := now.asked.Sub(o.first.answered), now.answered.Sub(o.first.asked)-stood
	if stood > 0 { // they may have stood for longer
		least = 0
	}
	if ran := now.Uptime - o.first.Uptime; ran < least-drift(least) || ran > most+drift(most) {
		s.Errorf("the monotonic clock of %s has advanced by %s, want %s to %s", o.name, ran, least, most)
	}
	if ran := now.RTC.Sub(o.first.RTC); ran < least-time.Second || ran > most+time.Second {
		s.Errorf("the real-time clock of %s has advanced by %s, want %s to %s", o.name, ran, least, most)
	}
}
