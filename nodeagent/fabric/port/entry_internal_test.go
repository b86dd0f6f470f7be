package port

import (
	"bytes"
	"testing"

	"fermata/nodeagent/fabric/frame"
)

// On each way into the record of a cut, a frame must keep its bytes when its sender and the queue reuse theirs.
func TestRecorded_OutlivesAllBuffers(t *testing.T) {
	want := bytes.Repeat([]byte{2}, 100)
	p, guest := newTestPort(t)
	lend := func(take func([]frame.Frame)) {
		run := []frame.Frame{{Data: bytes.Clone(want), Epoch: 1}, {Data: bytes.Clone(want), Epoch: 1}}
		take(run)
		clear(run[0].Data)
		clear(run[1].Data)
	}
	enqueue := func(run []frame.Frame) { p.EnqueueAll(run, nil) }
	expect := func(frames int) {
		t.Helper()
		for got := make([]byte, frame.Max); frames > 0; frames-- {
			if n, err := guest.Read(got); err != nil || !bytes.Equal(got[:n], want) {
				t.Fatalf("the guest got %q, %v", got[:n], err)
			}
		}
	}
	must(t, p.Gate())
	lend(enqueue) // is in the queue at the point
	p.PassCut(2)
	lend(enqueue) // enters the queue after it
	p.Ungate()
	expect(4)
	must(t, p.Gate()) // waits for the writer
	p.Ungate()
	lend(enqueue) // bypasses the queue
	expect(2)
	lend(func(run []frame.Frame) { // is dropped
		p.mu.Lock()
		defer p.mu.Unlock()
		p.miss(run[0])
	})
	recorded, err := p.Recorded()
	if err != nil || len(recorded) != 7 {
		t.Fatalf("%d frames are recorded, want 7: %v", len(recorded), err)
	}
	for i, got := range recorded {
		if !bytes.Equal(got, want) {
			t.Errorf("recorded frame %d is %q", i, got)
		}
	}
}
