package link

import (
	"fmt"

	"fermata/nodeagent/fabric/frame"
)

// SenderState is a Sender's part of fabric.State. It has no connection and no held flows: the link
// connects again as after a reset, and the peer then repeats which flows it wants held back.
type SenderState struct {
	Address              string
	Number, First, Fresh uint64 // see Hello
	Marked               uint64 // epoch of the last marker
	Connects             uint64
	Queue                []Pending // numbered from First on
}

// Pending is a record that the peer has not acknowledged.
type Pending struct {
	Epoch, Network uint64
	Data           []byte    // empty for a marker
	Sender         frame.MAC // zero unless it differs from the source address
}

// Freeze ends the link's connection and returns its state. Only Close may follow.
//
// Preconditions: nobody sends frames or markers over the link.
func (l *Sender) Freeze() SenderState {
	l.cancel()
	<-l.ended
	l.mu.Lock()
	defer l.mu.Unlock()
	s := SenderState{Address: l.address, Number: l.cfg.Number, First: l.first, Fresh: l.fresh, Marked: l.marked, Connects: l.connects}
	for _, r := range l.queue.All() {
		p := Pending{Epoch: r.epoch, Network: r.network, Data: r.payload()}
		if r.kind == recordSigned {
			p.Sender = r.record().frame().Sender
		}
		if r.kind.isNote() { // its cut is abandoned, so a marker that says nothing keeps its place in the sequence
			p = Pending{Epoch: l.cfg.Since}
		}
		s.Queue = append(s.Queue, p)
	}
	return s
}

// ResumeSender is NewSender for a link that an earlier process has frozen. It takes the link's
// number, address and epoch from s.
func ResumeSender(cfg Config, s SenderState) (*Sender, error) {
	cfg.Number, cfg.Address, cfg.Epoch = s.Number, s.Address, s.Marked
	l, ctx := newSender(cfg)
	l.first, l.fresh, l.connects = s.First, s.Fresh, s.Connects
	for _, p := range s.Queue {
		fr := frame.Frame{Data: p.Data, Epoch: p.Epoch, Sender: p.Sender}
		if len(p.Data) == 0 {
			l.push(record{kind: recordMarker, epoch: p.Epoch})
		} else if err := frame.Check(fr); err != nil {
			return nil, fmt.Errorf("resume link to node %s: %w", cfg.To, err)
		} else {
			l.push(recordOf(p.Network, fr))
		}
	}
	go l.run(ctx)
	return l, nil
}

// Position is the sequence number of the last record that a Receiver has processed on one link.
type Position struct {
	Incarnation  string
	Number, Last uint64
}

// Positions returns the receiver's part of fabric.State.
//
// Preconditions: no call of Receive is in progress.
func (r *Receiver) Positions() []Position {
	var all []Position
	for _, l := range r.links {
		all = append(all, Position{Incarnation: l.incarnation, Number: l.number, Last: l.last})
	}
	return all
}

// SetPositions lets a new receiver continue the links of an earlier process.
func (r *Receiver) SetPositions(all []Position) {
	for _, p := range all[max(len(all)-keptLinks, 0):] {
		r.links = append(r.links, progress{incarnation: p.Incarnation, number: p.Number, last: p.Last})
	}
}
