package disk

import (
	"context"
	"math"
	"time"

	"fermata/vmm/qmp"
)

// QEMU does not count the requests that a limit delays. So Slow counts those that take long, as far as the limit can be
// the cause.
const (
	noticeable = time.Millisecond
	// burst is the time whose requests a limit lets pass at once (throttle_compute_wait in util/throttle.c).
	burst = 100 * time.Millisecond
)

// histogram is BlockLatencyHistogramInfo in qapi/block-core.json.
type histogram struct {
	Bins []uint64 `json:"bins"`
}

// timeRequests returns the command that begins new histograms of the device's requests, or removes them.
func (r *rack) timeRequests(boundaries ...time.Duration) *qmp.Call {
	type arguments struct {
		Device     string          `json:"id"`
		Boundaries []time.Duration `json:"boundaries,omitempty"`
	}
	return &qmp.Call{Name: "block-latency-histogram-set", Arguments: arguments{r.block.QDev, boundaries}}
}

// traffic sums up completed requests: their bytes since the launch, and their numbers since timeRequests.
type traffic struct{ bytes, quick, slow uint64 }

func (s statistics) limited(io IO) (t traffic) {
	add := func(bytes uint64, h histogram) {
		if t.bytes += bytes; len(h.Bins) == 2 {
			t.quick, t.slow = t.quick+h.Bins[0], t.slow+h.Bins[1]
		}
	}
	if io.selects(Reads) {
		add(s.ReadBytes, s.ReadTimes)
	}
	if io.selects(Writes) {
		add(s.WriteBytes, s.WriteTimes)
	}
	return t
}

// delayed returns how many requests Slow has held back. since is the value of traffic.bytes when it began.
func (r *rack) delayed(ctx context.Context, f Fault, since uint64) (uint64, error) {
	s, err := r.statistics(ctx)
	if err != nil {
		return 0, err
	}
	t := s.limited(f.IO)
	done, free := t.quick+t.slow, math.Inf(1) // free: requests of the usual size that fit into a burst
	if f.IOPS > 0 {
		free = float64(f.IOPS) * burst.Seconds()
	}
	if f.BytesPerSecond > 0 && t.bytes > since {
		free = min(free, float64(f.BytesPerSecond)*burst.Seconds()*float64(done)/float64(t.bytes-since))
	}
	if float64(done) <= free {
		return 0, nil
	}
	waiting, err := r.waiting(ctx)
	return min(t.slow, done-uint64(free)-1) + waiting, err // the request that exceeds the burst still passes
}
