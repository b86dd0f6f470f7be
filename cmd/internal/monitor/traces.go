package monitor

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"os"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/cmd/internal/app"
	"fermata/protocol/address"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/timeline"
)

// Collector says where spans go, with OTLP over gRPC. The zero value switches traces off.
type Collector struct {
	Endpoint string // https://HOST:PORT, http://HOST:PORT on loopback, or unix:PATH
	CA       string // file with the collector's authority; default: those of the system
}

// Validate returns an error unless the settings can be used. It reads the authority, but makes no connection.
func (c Collector) Validate() error {
	if c == (Collector{}) {
		return nil
	}
	_, _, err := c.resolve()
	return err
}

func (c Collector) resolve() (addr string, _ credentials.TransportCredentials, err error) {
	addr, secure := c.Endpoint, false
	if _, isUnix := address.Unix(addr); !isUnix {
		u, err := url.Parse(addr)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Port() == "" || u.User != nil || len(u.Path) > 1 {
			return "", nil, fmt.Errorf("endpoint %q: want https://HOST:PORT, http://127.0.0.1:PORT or unix:PATH", addr)
		}
		addr, secure = u.Host, u.Scheme == "https"
	}
	switch err := address.Check(addr); {
	case err != nil:
		return "", nil, fmt.Errorf("endpoint: %w", err)
	case !secure && c.CA != "":
		return "", nil, errors.New("ca: needs an endpoint with https://")
	case !secure:
		return addr, insecure.NewCredentials(), fault.Wrap(fault.Invalid, identity.PlaintextAllowed(addr), "endpoint")
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.CA != "" {
		pem, err := os.ReadFile(c.CA)
		if err == nil {
			config.RootCAs, err = identity.Authorities(pem)
		}
		if err != nil {
			return "", nil, fmt.Errorf("ca: %w", err)
		}
	}
	return addr, credentials.NewTLS(config), nil
}

const (
	// queuedSpans bounds the spans that wait for the collector: a checkpoint of 1,000 guests on one node. Further ones
	// are dropped.
	queuedSpans = 1 << 14
	// sendAfter is how long a span waits for others, and sendBudget how long the collector may take for them.
	sendAfter  = time.Second
	sendBudget = 10 * time.Second
	// closeBudget is how long a process that ends waits for the collector.
	closeBudget = 2 * time.Second
)

// Traces sends spans to a collector, in the background. A nil Traces has no tracer.
type Traces struct {
	provider *sdk.TracerProvider
	exporter *exporter
	conn     *grpc.ClientConn
}

// OpenTraces returns nil if c is zero. Otherwise the caller must call Close. lost gets the error when the collector
// begins to fail.
func OpenTraces(ctx context.Context, c Collector, service, instance string, lost func(error)) (*Traces, error) {
	if c == (Collector{}) {
		return nil, nil
	}
	addr, creds, err := c.resolve()
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	authority := addr
	if _, isUnix := address.Unix(addr); isUnix {
		authority = "localhost"
	}
	conn, err := grpc.NewClient(address.Target, address.DialOption(addr), grpc.WithAuthority(authority),
		grpc.WithTransportCredentials(creds))
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "endpoint")
	}
	otlp, err := otlptracegrpc.New(ctx, otlptracegrpc.WithGRPCConn(conn), otlptracegrpc.WithTimeout(sendBudget),
		otlptracegrpc.WithRetry(otlptracegrpc.RetryConfig{Enabled: false}))
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	t := &Traces{conn: conn, exporter: &exporter{SpanExporter: otlp, lost: lost}}
	t.provider = sdk.NewTracerProvider(
		sdk.WithBatcher(t.exporter, sdk.WithMaxQueueSize(queuedSpans), sdk.WithBatchTimeout(sendAfter)),
		sdk.WithResource(resource.NewSchemaless(attribute.String("service.name", service),
			attribute.String("service.instance.id", instance), attribute.String("service.version", app.Version()))))
	return t, nil
}

// Tracer returns the tracer of the process, or nil.
func (t *Traces) Tracer() trace.Tracer {
	if t == nil {
		return nil
	}
	return t.provider.Tracer(timeline.Scope)
}

// Close sends the spans that have ended. lost is not called after it.
func (t *Traces) Close() {
	if t == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeBudget)
	defer cancel()
	if err := t.provider.Shutdown(ctx); err != nil {
		t.exporter.note(fmt.Errorf("the collector has not answered in %s", closeBudget))
	}
	t.exporter.silence()
	_ = t.conn.Close() // nothing is left to send
}

// exporter keeps errors from OpenTelemetry's handler, which would print each of them.
type exporter struct {
	sdk.SpanExporter

	mu      sync.Mutex
	lost    func(error) // nil after silence; guarded by mu
	failing bool        // guarded by mu
}

// ExportSpans implements sdk.SpanExporter.
func (e *exporter) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	e.note(e.SpanExporter.ExportSpans(ctx, spans))
	return nil
}

func (e *exporter) note(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err != nil && !e.failing && e.lost != nil {
		e.lost(err)
	}
	e.failing = err != nil
}

func (e *exporter) silence() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lost = nil
}
