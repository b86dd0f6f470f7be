package main

// batch is how many of its last records the standby distrusts after a write error.
const batch = 3 * window

// standby stores the records in their order, and says after each message which one it wants next.
type standby struct {
	copied segment
	send   func(message)
	logf   func(format string, args ...any)

	generation          uint64
	first, next, newest uint64 // numbers: of the snapshot, wanted now, and the most that was ever wanted
	asked               bool   // for missing records, which have not all come yet
}

func (s *standby) receive(m message) {
	answer := ack
	switch {
	case m.Kind == garbled:
		answer = garbled
	case m.Kind == snapshot && m.Generation > s.generation:
		s.generation, s.first, s.next, s.newest, s.asked = m.Generation, m.Number, m.Number, m.Number, false
	case m.Kind != record || m.Generation != s.generation:
	case m.Number == s.next:
		s.store(m)
	case m.Number > s.next && !s.asked:
		answer, s.asked = gap, true
	}
	s.send(message{Kind: answer, Generation: s.generation, Number: s.next})
}

func (s *standby) store(m message) {
	if m.Value != valueOf(m.Number) {
		s.logf("WRONG RECORD %d", m.Number)
	}
	if err := s.copied.write(m.Number, m.Value); err != nil {
		s.next, s.asked = max(s.first+batch, s.newest)-batch, true
		s.logf("asking again from record %d: %v", s.next, err)
		return
	}
	if s.next++; s.next > s.newest {
		s.newest, s.asked = s.next, false
	}
}
