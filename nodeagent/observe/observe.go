// Package observe turns what a node agent does into metrics and spans. No label names a cluster or a guest, so the
// number of series is fixed. A scrape reads only memory: it asks neither QEMU nor the data plane.
package observe

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"fermata/protocol/api"
	"fermata/protocol/timeline"
)

// Observer observes one agent. A nil Observer does nothing.
//
// Concurrency: safe for use by several goroutines, except for Reported.
type Observer struct {
	roundSteps, cutSteps, restores *prometheus.HistogramVec
	pauses                         prometheus.Histogram
	failures, faults               *prometheus.CounterVec
	frames, drops, refusals        *prometheus.CounterVec
	lazyBytes, faultWait           prometheus.Counter
	guests, waiting, missing, tier *prometheus.GaugeVec
	held, isolated, leaseEnd       prometheus.Gauge

	counted map[reading]uint64 // in the latest report; nil before the first; only Reported uses it
}

// New returns an Observer, and registers its metrics unless to is nil.
func New(to prometheus.Registerer) (*Observer, error) {
	r := &registrar{to: to}
	long := prometheus.ExponentialBuckets(0.001, 4, 12) // to 70 minutes
	o := &Observer{
		roundSteps: r.histograms("round_step_seconds", "Duration of the node's steps in rounds.", long, "step"),
		cutSteps: r.histograms("cut_step_seconds", "Duration of the steps in the cut of a guest.",
			prometheus.ExponentialBuckets(0.0001, 4, 9), "step"),
		restores: r.histograms("restore_seconds", "Time until a guest is restored.", long, "way"),
		pauses: register(r, prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: prefix + "pause_seconds", Help: "Pause of a guest.", Buckets: prometheus.ExponentialBuckets(0.0005, 2, 16),
		})),
		failures: r.counters("round_failures_total", "Steps of rounds that have failed or were abandoned.", "step"),
		faults: r.counters("page_faults_total",
			"Page faults served: writes to memory that was not stored yet (write), and lazy memory (missing).", "kind"),
		frames:    r.counters("frames_total", "Frames of guests and uplinks, by what the switch did.", "event"),
		drops:     r.counters("frames_dropped_total", "Frames that the switch has dropped.", "reason"),
		refusals:  r.counters("gateway_refusals_total", "What gateways have refused their guests.", "reason"),
		lazyBytes: r.counters("lazy_memory_loaded_bytes_total", "Memory loaded while its guest ran.").WithLabelValues(),
		faultWait: r.counters("write_fault_wait_seconds_total", "Time that guests have lost to write faults.").
			WithLabelValues(),
		guests:   r.gauges("guests", "Guests on the node.", "state"),
		waiting:  r.gauges("guests_waiting", "Guests that wait for a base image (image) or lazy memory (memory).", "kind"),
		missing:  r.gauges("lazy_missing_bytes", "Data that running guests still need from the repository.", "kind"),
		tier:     r.gauges("tier_bytes", "Space in the node's tier.", "state"),
		held:     r.gauges("frames_waiting", "Frames that wait for a guest or for a checkpoint.").WithLabelValues(),
		isolated: r.gauges("isolated_clusters", "Clusters that the node has fenced.").WithLabelValues(),
		leaseEnd: r.gauges("lease_expiry_timestamp_seconds", "When the node's lease expires; 0: it has had none.").
			WithLabelValues(),
	}
	// Prometheus sees no increase in a series that begins above 0.
	o.faults.WithLabelValues("write")
	o.faults.WithLabelValues("missing")
	o.drops.WithLabelValues("uplink")
	return o, r.err
}

// Step observes a step of a round on this node. call is the span of the coordinator's call, or nil.
func (o *Observer) Step(call trace.Span, s timeline.Step, err error) {
	if o == nil {
		return
	}
	s.Record(call, err)
	failures := o.failures.WithLabelValues(s.Name)
	if err != nil {
		failures.Inc()
		return
	}
	o.roundSteps.WithLabelValues(s.Name).Observe(s.Took().Seconds())
}

// Cut observes the cut of a guest, which consists of at least one step.
func (o *Observer) Cut(call trace.Span, report *api.GuestReport, steps []timeline.Step) {
	if o == nil {
		return
	}
	o.pauses.Observe(float64(report.GetPauseUs()) / 1e6)
	whole := timeline.Step{Name: "cut-guest", Begun: steps[0].Begun, Ended: steps[len(steps)-1].Ended}
	span := whole.Record(call, nil, timeline.Guest.String(report.GetName()))
	took := map[string]time.Duration{}
	for _, s := range steps {
		s.Record(span, nil)
		took[s.Name] += s.Took()
	}
	for name, d := range took {
		o.cutSteps.WithLabelValues(name).Observe(d.Seconds())
	}
}

// Stored observes a guest whose image has been stored.
func (o *Observer) Stored(report *api.GuestReport) {
	if o == nil {
		return
	}
	o.faults.WithLabelValues("write").Add(float64(report.GetWriteFaults()))
	o.faultWait.Add(float64(report.GetFaultWaitUs()) / 1e6)
}

// Creating returns a replacement for send, to which CreateGuests reports its progress from now on.
func (o *Observer) Creating(call trace.Span, send func(*api.CreateGuestsUpdate) error,
) func(*api.CreateGuestsUpdate) error {
	if o == nil {
		return send
	}
	begun := time.Now()
	return func(u *api.CreateGuestsUpdate) error {
		if way := u.GetLoad().GetWay(); u.GetCreated() && way != "" {
			s := timeline.Step{Name: "restore-guest", Begun: begun, Ended: time.Now()}
			s.Record(call, nil, timeline.Guest.String(u.GetGuest()), timeline.Way.String(way))
			o.restores.WithLabelValues(way).Observe(s.Took().Seconds())
		}
		return send(u)
	}
}

// Leased observes a renewal of the node's lease.
func (o *Observer) Leased(until time.Time) {
	if o != nil {
		o.leaseEnd.Set(float64(until.UnixNano()) / 1e9)
	}
}

const prefix = "fermata_agent_"

// registrar makes metrics, and collects the errors of their registration.
type registrar struct {
	to  prometheus.Registerer // may be nil
	err error
}

func register[C prometheus.Collector](r *registrar, c C) C {
	if r.to != nil {
		r.err = errors.Join(r.err, r.to.Register(c))
	}
	return c
}

func (r *registrar) counters(name, help string, labels ...string) *prometheus.CounterVec {
	return register(r, prometheus.NewCounterVec(prometheus.CounterOpts{Name: prefix + name, Help: help}, labels))
}

func (r *registrar) gauges(name, help string, labels ...string) *prometheus.GaugeVec {
	return register(r, prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: prefix + name, Help: help}, labels))
}

func (r *registrar) histograms(name, help string, buckets []float64, labels ...string) *prometheus.HistogramVec {
	opts := prometheus.HistogramOpts{Name: prefix + name, Help: help, Buckets: buckets}
	return register(r, prometheus.NewHistogramVec(opts, labels))
}
