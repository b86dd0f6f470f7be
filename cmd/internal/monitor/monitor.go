// Package monitor connects a process to those who watch it: Prometheus and health checks, systemd, and a collector of
// traces. Each is off until it is configured.
package monitor

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// Daemon is a coordinator or an agent. Its methods are called while Run is running, and before.
type Daemon interface {
	Run(ctx context.Context) error
	// Started reports whether the daemon has got past the errors of its own machine.
	Started() bool
	// Ping returns unless the daemon is deadlocked.
	Ping()
	// Ready returns the reason why the daemon cannot do its work, or nil.
	Ready(ctx context.Context) error
}

// Config holds what a Monitor needs.
type Config struct {
	Role      identity.Role
	Name      string             // of the node or machine
	Identity  *identity.Identity // nil if the daemon uses no TLS
	Listener  Listener
	Collector Collector
	Logger    hclog.Logger
}

// Validate reports every problem at once.
func (c Config) Validate() error {
	return errors.Join(
		fault.Wrap(fault.Invalid, c.Listener.Validate(c.Identity != nil), "metrics"),
		fault.Wrap(fault.Invalid, c.Collector.Validate(), "traces"))
}

// Monitor watches one daemon.
type Monitor struct {
	cfg      Config
	registry *prometheus.Registry // nil without a listener
	traces   *Traces              // nil without a collector
}

// New checks cfg and returns a Monitor. The caller must call Close.
func New(ctx context.Context, cfg Config) (m *Monitor, err error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	m = &Monitor{cfg: cfg}
	if cfg.Listener.Listen != "" {
		m.registry = prometheus.NewRegistry()
	}
	m.traces, err = OpenTraces(ctx, cfg.Collector, "fermata-"+string(cfg.Role), cfg.Name, func(err error) {
		cfg.Logger.Warn("spans are lost", "endpoint", cfg.Collector.Endpoint, "error", err)
	})
	return m, err
}

// Metrics returns where the daemon registers its metrics, or nil.
func (m *Monitor) Metrics() prometheus.Registerer {
	if m.registry == nil {
		return nil
	}
	return m.registry
}

// Tracer returns the daemon's tracer, or nil.
func (m *Monitor) Tracer() trace.Tracer { return m.traces.Tracer() }

// Close sends the last spans.
func (m *Monitor) Close() { m.traces.Close() }

// Run runs the daemon, and answers for it until it has ended. manager may be nil.
func (m *Monitor) Run(ctx context.Context, d Daemon, manager *Systemd) error {
	p := &probe{Daemon: d}
	if m.registry != nil {
		stop, err := m.serve(p)
		if err != nil {
			return err
		}
		defer stop()
	}
	manager.watch(p)
	return d.Run(ctx)
}

// answerBudget is how long a daemon may take to answer a health check.
const answerBudget = 3 * time.Second

// probe asks a daemon for its health.
type probe struct {
	Daemon

	mu   sync.Mutex
	ping chan struct{} // closed when the Ping in progress returns; nil if there is none; guarded by mu
}

// alive returns an error unless Ping returns before ctx ends. Callers share one Ping, so a deadlock keeps only one
// goroutine.
func (p *probe) alive(ctx context.Context) error {
	p.mu.Lock()
	if p.ping == nil {
		p.ping = make(chan struct{})
		go func() {
			p.Ping()
			p.mu.Lock()
			defer p.mu.Unlock()
			close(p.ping)
			p.ping = nil
		}()
	}
	returned := p.ping
	p.mu.Unlock()
	select {
	case <-returned:
		return nil
	case <-ctx.Done():
		return errors.New("the daemon does not respond")
	}
}

func (p *probe) ready(ctx context.Context) error {
	if err := p.alive(ctx); err != nil {
		return err
	}
	return p.Ready(ctx)
}

// ask runs a check within answerBudget.
func ask(ctx context.Context, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, answerBudget)
	defer cancel()
	return check(ctx)
}
