package port

import (
	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/internal/buffer"
)

// entry is a frame that waits for the guest. Only the writer gives its buffer back, when the frame has left the queue.
type entry struct {
	frame.Frame
	buffer *buffer.Buffer // holds Data; nil: Data never changes, and may be shared
}

// keep returns an entry with a copy of a frame that the caller has only borrowed.
func (p *Port) keep(fr frame.Frame) entry {
	b := p.buffers.Get(len(fr.Data))
	copy(b.Bytes, fr.Data)
	fr.Data = b.Bytes
	return entry{Frame: fr, buffer: b}
}

// share returns the entry's frame, whose bytes never change from now on.
func (e *entry) share() frame.Frame {
	e.buffer = nil
	return e.Frame
}

// entriesOf returns entries for frames whose bytes never change.
func entriesOf(frames []frame.Frame) []entry {
	entries := make([]entry, len(frames))
	for i, fr := range frames {
		entries[i].Frame = fr
	}
	return entries
}
