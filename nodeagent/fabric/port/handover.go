package port

import (
	"cmp"
	"fmt"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
)

// State is a port's part of fabric.State.
type State struct {
	Key                 Key
	MAC                 frame.MAC
	FabricEnd, GuestEnd int    // descriptors
	Taps                []int  // those of the hold tap, the side tap and the guest's queues, in their place
	Epoch               uint64 // the guest's colour
	Newest              uint64 // highest epoch of a frame sent to the guest
	Queue               []frame.Frame
	Kept                []impair.Waiting // by injected faults
	Stats               Stats            // the counters and the gate
}

// StopReading leaves all further frames of the guest in its socket. It does not wait for the frames
// that the reader is switching; AwaitReader does.
func (p *Port) StopReading() error { return p.medium.stopReading() }

// AwaitReader waits until the reader has switched its last frame.
func (p *Port) AwaitReader() { <-p.readerEnded }

// Freeze stops sending to the guest and returns the port's state. Only Detach may follow.
//
// Preconditions: no cut is open, the reader has ended, and nobody sends frames to the port.
func (p *Port) Freeze() (State, error) {
	wasGated := p.Stats().Gated
	p.mu.Lock()
	err := p.stopWriting() // frames that bypass the port go on
	p.mu.Unlock()
	if err != nil {
		return State{}, err
	}
	s := State{Key: p.cfg.Key, MAC: p.cfg.MAC, Epoch: p.epoch.Load(), Stats: p.Stats()}
	s.Stats.Gated = wasGated
	p.mu.Lock()
	defer p.mu.Unlock()
	s.Newest, s.Kept = p.newest, p.line.Waiting()
	for i := range p.queue.Len() {
		s.Queue = append(s.Queue, p.queue.At(i).share())
	}
	p.clearLine() // or its frames would move on, and be counted by further rules
	err = p.medium.handOver(&s)
	return s, err
}

// Resume continues where the port of an earlier process was frozen.
//
// Preconditions: the port is new and gated, and Config.Ready is not closed yet. Config.Faults was resumed.
func (p *Port) Resume(s State) error {
	err := frame.Check(s.Queue...)
	for _, w := range s.Kept {
		err = cmp.Or(err, frame.Check(w.Frame))
	}
	if err != nil {
		return fmt.Errorf("resume nic %s: %w", p.cfg.Key, err)
	}
	p.Counters.set(s.Stats)
	p.mu.Lock()
	p.epoch.Store(s.Epoch)
	p.newest = s.Newest
	for _, fr := range s.Queue {
		p.queue.PushBack(entry{Frame: fr})
		p.countFlooded(fr, 1)
	}
	p.line.Resume(s.Kept)
	p.applyFaults()
	p.mu.Unlock()
	if !s.Stats.Gated {
		p.Ungate()
	}
	return nil
}
