package trials

import (
	"time"

	"fermata/experiments/trials/internal/witness"
)

// sendAimed sends datagrams from the struck guest to the peer, and returns when all have reached the fault. That must
// spare the other port, the other direction and the other receiver.
func (s *scene) sendAimed(count int) *witness.Flow {
	s.Helper()
	f := s.flow(s.struck, s.peer, witness.AimedPort)
	s.struck.send(f, count)
	s.wantPassage(s.struck, s.peer, witness.SparedPort)
	return f
}

// endOnFlow is end for a fault on one flow. It must spare the other direction, and the link with the bystander.
func (s *scene) endOnFlow() {
	s.Helper()
	s.wantPassage(s.peer, s.struck, witness.AimedPort)
	s.wantClearLink(s.struck, s.bystander)
	s.end()
}

// lastOf sends one more datagram after the fault, and returns all that have arrived before it and with it.
func lastOf(f *witness.Flow, from, to *informant) []witness.Arrival {
	from.t.Helper()
	from.send(f, 1)
	return to.await(f, f.First-1)
}

// tenBecome sends the datagrams 0 to 9 through the fault, and 10 after its end.
func tenBecome(want string, hits int) func(*scene) {
	return func(s *scene) {
		s.strike()
		f := s.sendAimed(10)
		s.endOnFlow()
		s.wantArrivals(s.peer, lastOf(f, s.struck, s.peer), want)
		s.wantHits(hits, hits, hits)
	}
}

func dropsSome(s *scene) {
	const sent = 200
	s.strike()
	f := s.sendAimed(sent)
	s.endOnFlow()
	lost := sent + 1 - len(lastOf(f, s.struck, s.peer))
	if lost < sent/3 || lost > 2*sent/3 { // the seed decides
		s.Errorf("%d of %d datagrams are lost, want about half", lost, sent)
	}
	s.wantHits(lost, lost, lost)
}

// cutOff sends five datagrams of each flow into a partition. None may arrive, not even after its end. It returns their
// number.
func (s *scene) cutOff(forth, back []*witness.Flow) (sent int) {
	s.Helper()
	each := func(do func(f *witness.Flow, from, to *informant)) {
		for i := range forth {
			do(forth[i], s.struck, s.peer)
			do(back[i], s.peer, s.struck)
		}
	}
	each(func(f *witness.Flow, from, _ *informant) {
		from.send(f, 5)
		sent += 5
	})
	s.awaitHits(s.fault, sent)
	s.wantClearLink(s.struck, s.bystander)
	s.end()
	each(func(f *witness.Flow, from, to *informant) { s.wantArrivals(to, lastOf(f, from, to), "5") })
	return sent
}

// cutsBothWays cannot know the hits exactly, because guests also broadcast ARP requests for the gateway.
func cutsBothWays(s *scene) {
	var forth, back []*witness.Flow
	for _, port := range []uint16{witness.AimedPort, witness.SparedPort} {
		forth, back = append(forth, s.flow(s.struck, s.peer, port)), append(back, s.flow(s.peer, s.struck, port))
	}
	s.strike()
	s.cutOff(forth, back)
	hits := int(s.fault.GetHits())
	s.wantHits(hits, hits, hits)
}

// cutsByCard sends from addresses that no card has, and from that of the bystander. The bystander's frames must pass
// even if they have the address of the struck guest.
func cutsByCard(s *scene) {
	forged := func(from, to *informant, source [6]byte) *witness.Flow {
		f := s.flow(from, to, witness.AimedPort)
		f.From.MAC = source
		return f
	}
	s.strike()
	spared := forged(s.bystander, s.peer, s.struck.first.Address.MAC)
	s.bystander.send(spared, 5)
	s.wantArrivals(s.peer, s.peer.await(spared, 4), "0-4")
	innocent := s.bystander.first.Address.MAC
	sent := s.cutOff(
		[]*witness.Flow{forged(s.struck, s.peer, [6]byte{0, 0, 0x5e, 0, 1, 1}), forged(s.struck, s.peer, innocent)},
		[]*witness.Flow{forged(s.peer, s.struck, [6]byte{0, 0, 0x5e, 0, 1, 2}), forged(s.peer, s.struck, innocent)})
	s.wantHits(sent, sent, sent)
}

func delays(s *scene) {
	s.strike()
	before, delay := s.peer.look().Uptime, time.Duration(s.fault.GetFault().GetDelayUs())*time.Microsecond
	f := s.sendAimed(10)
	got := s.peer.await(f, 9)
	if took := got[0].Uptime - before; took < delay-drift(delay) {
		s.Errorf("the first datagram has taken at most %s, want %s", took, delay)
	}
	s.wantArrivals(s.peer, got, "0-9")
	s.endOnFlow()
	s.wantHits(10, 10, 10)
}

func holds(s *scene) {
	s.strike()
	f := s.sendAimed(10)
	s.wantArrivals(s.peer, s.peer.received(f), "")
	s.endOnFlow()
	s.wantArrivals(s.peer, s.peer.await(f, 9), "0-9")
	s.wantHits(10, 10, 10)
}

// throttles sends far more than the link carries in a second. The link must keep to its rate, and drop the excess.
func throttles(s *scene) {
	const sent, kept = 200, 3
	s.strike()
	each := witness.FrameBytes * time.Second / time.Duration(s.fault.GetFault().GetBytesPerSecond())
	before := s.peer.look().Uptime
	f := s.sendAimed(sent)
	sending := s.peer.look().Uptime - before
	for i, a := range s.peer.await(f, kept-1) {
		if least := time.Duration(i+1) * each; a.Uptime-before < least-drift(least) {
			s.Errorf("%d datagrams have taken at most %s, want %s", i+1, a.Uptime-before, least)
		}
	}
	s.endOnFlow()
	got := lastOf(f, s.struck, s.peer)
	s.wantArrivals(s.peer, got[:min(kept, len(got))], span(0, kept-1))
	if most := int((time.Second+sending+drift(sending))/each) + 1; len(got)-1 > most {
		s.Errorf("%d datagrams that were sent within %s have arrived, want at most %d", len(got)-1, sending, most)
	}
	s.wantHits(sent, sent, sent)
}
