package link

import (
	"encoding/binary"
	"fmt"

	"fermata/nodeagent/fabric/frame"
)

// Flusher is a Cluster that may have networks with the transport kernel. Their frames do not pass the link, so a marker
// does not close their channels. Only peers on such a network send these records, and earlier releases never are.
type Flusher interface {
	// TakeCount is called before the marker of an epoch, with the frames that the peer has ever sent on a network.
	TakeCount(from *Receiver, epoch, network, frames uint64)
	// TakeReady is called when the peer's record of an epoch is complete.
	TakeReady(from *Receiver, epoch uint64)
}

const countLen = 8

// SendCount queues the record for Flusher.TakeCount. It never blocks.
func (l *Sender) SendCount(epoch, network, frames uint64) {
	l.sendNote(record{
		kind: recordCount, epoch: epoch, network: network, payload: binary.LittleEndian.AppendUint64(nil, frames),
	})
}

// SendReady queues the record for Flusher.TakeReady. It never blocks.
func (l *Sender) SendReady(epoch uint64) { l.sendNote(record{kind: recordReady, epoch: epoch}) }

func (l *Sender) sendNote(r record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.closed {
		l.push(r)
		l.more.Raise()
	}
}

func (t recordType) isNote() bool { return t == recordCount || t == recordReady }

func (r *Receiver) takeNote(note record) error {
	switch flusher, flushes := r.cluster.(Flusher); {
	case !flushes:
		return fmt.Errorf("got a %s, want a frame or a marker: %w", note.kind, frame.ErrMalformed)
	case note.kind == recordCount:
		flusher.TakeCount(r, note.epoch, note.network, binary.LittleEndian.Uint64(note.payload))
	default:
		flusher.TakeReady(r, note.epoch)
	}
	return nil
}
