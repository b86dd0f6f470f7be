package fabric_test

import (
	"math/rand/v2"
	"sync"
	"testing"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/frame"
)

// Long frames span TLS records and reads, wait for slow guests, and are sent again after resets, while the buffers
// that they came in are reused. The guests check every byte.
func TestBuffers_LongFramesSurviveReuse(t *testing.T) {
	ca := newAuthority(t)
	w := newRig(t, 2, 2, 4, func(cfg *fabric.Config) {
		ca.withTLS(cfg, cfg.Node)
		cfg.StallTime = testBudget
	})
	proxies := w.interpose()
	for _, p := range proxies {
		p.setBreakAfter(1 << 20)
		p.reset()
	}
	var senders sync.WaitGroup
	for _, g := range w.guests() {
		senders.Go(func() {
			for range 30 {
				to := pickReceiver(w.guests(), g)
				for range 8 {
					g.send(to, rand.IntN(frame.Max>>rand.IntN(6)))
				}
			}
		})
	}
	senders.Wait()
	w.awaitAll()
	awaitTrue(t, "all memory is released", func() bool { return w.nodes[0].fabric.Used()+w.nodes[1].fabric.Used() == 0 })
}
