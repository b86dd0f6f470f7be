package fabric_test

import (
	"testing"

	"fermata/nodeagent/fabric"
)

// TestTotalBytes_HoldsSendersBack gates two guests of a node and sends them more than the
// node may hold. The senders must wait, no frame may be lost, and all memory must be released.
func TestTotalBytes_HoldsSendersBack(t *testing.T) {
	const (
		frames = 400
		total  = 150_000
		queue  = 20_000
	)
	w := newRig(t, 1, 4, 0, func(cfg *fabric.Config) { cfg.TotalBytes, cfg.QueueBytes, cfg.HoldBytes = total, queue, 10*total })
	n := w.nodes[0]
	for _, to := range []int{2, 3} {
		must(t, n.ports[to].Gate())
		sendMany(n.guests[to-2], n.guests[to], frames)
	}
	awaitTrue(t, "the fabric is tight", func() bool { return n.fabric.Used() >= total })
	for _, from := range []int{0, 1} {
		awaitTrue(t, "a sender's reader waits", func() bool { return n.ports[from].Stats().Received < frames })
	}
	// Each reader may be switching a batch.
	if used := n.fabric.Used(); used > total+2*queue {
		t.Errorf("the fabric holds %d bytes, want about %d", used, total)
	}
	for _, to := range []int{2, 3} {
		n.ports[to].Ungate()
	}
	w.awaitAll()
	for i, p := range n.ports {
		if s := p.Stats(); s.Dropped.Total() != 0 {
			t.Errorf("nic %d dropped %+v", i, s.Dropped)
		}
	}
	awaitTrue(t, "all memory is released", func() bool { return n.fabric.Used() == 0 })
}
