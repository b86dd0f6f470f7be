package fabric_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/frame"
)

// A trace that is slow still reports frames as they were sent.
func TestBuffers_ATraceKeepsItsFrames(t *testing.T) {
	w := newRig(t, 1, 2, 0, nil)
	ctx, cancel := context.WithCancel(t.Context())
	var tracer sync.WaitGroup
	var traced atomic.Pointer[[]byte]
	tracer.Go(func() {
		_ = w.nodes[0].fabric.Trace(ctx, clusterName, "net", func(events []fabric.Traced, _ uint64) error {
			data := events[0].Data
			traced.CompareAndSwap(nil, &data)
			return nil
		})
	})
	awaitTrue(t, "a traced frame", func() bool { return w.guests()[0].send(2, 100) && traced.Load() != nil })
	cancel()
	tracer.Wait()
	w.nodes[0].stop()
	stampOf(t, *traced.Load())
}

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
