package observe

import (
	"github.com/prometheus/client_golang/prometheus"

	"fermata/coordinator/history"
	"fermata/protocol/api"
)

// work counts what this process has done as a leader.
type work struct {
	operations, events, bytes *prometheus.CounterVec
	durations, steps          *prometheus.HistogramVec
	pauses, skews             prometheus.Histogram
	lostWork                  prometheus.Counter
}

func newWork() *work {
	counters := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	long := prometheus.ExponentialBuckets(0.001, 4, 12) // to 70 minutes
	short := prometheus.ExponentialBuckets(0.0005, 2, 16)
	w := &work{
		operations: counters("fermata_operations_total", "Operations that have ended.", "kind", "outcome"),
		events:     counters("fermata_events_total", "Entries of the history.", "kind"),
		bytes: counters("fermata_checkpoint_bytes_total", "Bytes of stable checkpoints: all memory and disks (raw), "+
			"without pages of zeros (non-zero), after deduplication (new), and after compression (stored).", "stage"),
		durations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "fermata_operation_seconds", Help: "Duration of operations that have succeeded.", Buckets: long,
		}, []string{"kind"}),
		steps: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "fermata_operation_step_seconds", Help: "Duration of the steps of operations.", Buckets: long,
		}, []string{"kind", "step"}),
		pauses: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "fermata_pause_seconds", Help: "Pause of each guest in the checkpoints of the history.", Buckets: short,
		}),
		skews: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "fermata_skew_seconds", Help: "Time between the first and the last cut of a checkpoint.", Buckets: short,
		}),
		lostWork: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fermata_lost_work_seconds_total", Help: "Time by which recoveries have set clusters back.",
		}),
	}
	// Prometheus sees no increase in a series that begins with 1.
	for _, kind := range history.Kinds() {
		w.events.WithLabelValues(kind)
	}
	for _, kind := range []string{
		history.Checkpoint, history.Restart, history.Recovery, history.DrainCheckpoint, scheduledTransient,
	} {
		w.operations.WithLabelValues(kind, done)
		w.operations.WithLabelValues(kind, failed)
		w.durations.WithLabelValues(kind)
	}
	w.count(nil)
	return w
}

func (w *work) collectors() []prometheus.Collector {
	return []prometheus.Collector{w.operations, w.events, w.bytes, w.durations, w.steps, w.pauses, w.skews, w.lostWork}
}

func seconds(us uint64) float64 { return float64(us) / 1e6 }

func (w *work) ended(op *api.Operation, outcome string) {
	w.operations.WithLabelValues(op.GetKind(), outcome).Inc()
	if outcome == done {
		w.durations.WithLabelValues(op.GetKind()).Observe(seconds(op.GetDurationUs()))
	}
}

// achieved counts the result of an operation, which may be nil.
func (w *work) achieved(result *api.Event) {
	w.lostWork.Add(seconds(1000 * result.GetRestart().GetLostWorkMs()))
	c := result.GetCheckpoint()
	if c == nil {
		return
	}
	w.count(c)
	w.skews.Observe(seconds(c.GetSkewUs()))
	for _, g := range c.GetGuests() {
		if g.GetPauseUs() > 0 { // a guest that has powered off is not paused
			w.pauses.Observe(seconds(g.GetPauseUs()))
		}
	}
}

func (w *work) count(c *api.Checkpoint) {
	if c.GetLevel() == api.LevelTransient {
		return
	}
	w.bytes.WithLabelValues("raw").Add(float64(c.GetRawBytes()))
	w.bytes.WithLabelValues("non-zero").Add(float64(c.GetNonZeroBytes()))
	w.bytes.WithLabelValues("new").Add(float64(c.GetNewBytes()))
	w.bytes.WithLabelValues("stored").Add(float64(c.GetStoredBytes()))
}
