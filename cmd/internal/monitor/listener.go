package monitor

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/net/netutil"

	"fermata/cmd/internal/app"
	"fermata/protocol/address"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// Listener configures the HTTP server of a daemon. The zero value has none.
type Listener struct {
	Listen    string // host:port
	Plaintext bool   // no TLS although the daemon has a certificate; only on loopback
	Pprof     bool   // serve profiles, with TLS only to operators
}

// Validate returns an error unless a daemon with or without a certificate can use the settings.
func (l Listener) Validate(hasCertificate bool) error {
	switch _, isUnix := address.Unix(l.Listen); {
	case l == Listener{}:
		return nil
	case l.Listen == "":
		return errors.New("listen: missing")
	case isUnix:
		return fmt.Errorf("listen: %s: want HOST:PORT", l.Listen)
	}
	err := address.Check(l.Listen)
	if err == nil && (l.Plaintext || !hasCertificate) {
		err = identity.PlaintextAllowed(l.Listen)
	}
	return fault.Wrap(fault.Invalid, err, "listen")
}

const (
	// maxConnections keeps strangers from using up the descriptors of the daemon. Each connection serves one request.
	maxConnections = 64
	// maxScrapes bounds the scrapes in progress, because each reads etcd.
	maxScrapes = 8
	// requestBudget bounds the handshake and the request, and replyBudget the reply. A profile extends its own.
	requestBudget = 10 * time.Second
	replyBudget   = time.Minute
)

// serve answers requests until stop is called.
func (m *Monitor) serve(p *probe) (stop func(), err error) {
	if err := m.registerOwn(p); err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", m.cfg.Listener.Listen)
	if err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	l = netutil.LimitListener(l, maxConnections)
	handler, id := m.handler(p), m.cfg.Identity
	if id != nil && !m.cfg.Listener.Plaintext {
		l = tls.NewListener(l, id.Server(identity.RoleMetrics, identity.Viewer, identity.RoleOperator))
	} else {
		handler = onlyLoopback(handler)
	}
	log := m.cfg.Logger.Named("metrics")
	server := &http.Server{
		Handler: handler, ReadTimeout: requestBudget, WriteTimeout: replyBudget, MaxHeaderBytes: 16 << 10,
		ErrorLog: log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
	// Only a handshake notices that the certificate of a client has expired or was revoked.
	server.SetKeepAlivesEnabled(false)
	log.Info("serving metrics", "address", l.Addr().String())
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) { // guests matter more, so the daemon continues
			log.Error("cannot serve metrics", "error", err)
		}
	})
	return func() {
		_ = server.Close() // the process is about to end
		serving.Wait()
	}, nil
}

func (m *Monitor) handler(p *probe) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{
		ErrorHandling: promhttp.ContinueOnError, MaxRequestsInFlight: maxScrapes,
		ErrorLog: m.cfg.Logger.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Warn}),
	}))
	mux.Handle("GET /healthz", check(p.alive))
	mux.Handle("GET /readyz", check(p.ready))
	if m.cfg.Listener.Pprof {
		mux.Handle("GET /debug/pprof/", onlyOperators(pprof.Index))
		mux.Handle("GET /debug/pprof/profile", onlyOperators(pprof.Profile))
		mux.Handle("GET /debug/pprof/trace", onlyOperators(pprof.Trace))
	}
	return mux
}

func check(f func(context.Context) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := ask(r.Context(), f); err != nil {
			http.Error(w, text.OneLine(err), http.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write([]byte("ok\n")) // the client has gone
	}
}

func onlyOperators(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil {
			if p, err := identity.PeerOf(*r.TLS); err != nil || p.Role != identity.RoleOperator {
				http.Error(w, "profiles need the certificate of an operator", http.StatusForbidden)
				return
			}
		}
		h(w, r)
	}
}

// onlyLoopback refuses other host names, with which a web page could reach a listener without TLS (DNS rebinding).
func onlyLoopback(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, _, err := net.SplitHostPort(r.Host)
		if err != nil {
			host = strings.Trim(r.Host, "[]")
		}
		if host != "localhost" && !net.ParseIP(host).IsLoopback() {
			http.Error(w, "without TLS, the host must be localhost or a loopback address", http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// registerOwn registers the metrics that both daemons have.
func (m *Monitor) registerOwn(p *probe) error {
	gauge := func(name, help string, labels prometheus.Labels, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}, value)
	}
	all := []prometheus.Collector{
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		gauge("fermata_build_info", "Always 1.", prometheus.Labels{"role": string(m.cfg.Role), "version": app.Version()},
			func() float64 { return 1 }),
		gauge("fermata_ready", "1 if /readyz succeeds.", nil, func() float64 {
			if ask(context.Background(), p.ready) != nil {
				return 0
			}
			return 1
		}),
	}
	if id := m.cfg.Identity; id != nil {
		all = append(all, gauge("fermata_revocations", "Entries of the revocation list that this daemon enforces.", nil,
			func() float64 { return float64(id.Revocations().Len()) }))
		for which, at := range map[string]func() time.Time{"own": id.NotAfter, "authority": id.AuthorityNotAfter} {
			all = append(all, gauge("fermata_certificate_expiry_timestamp_seconds", "When a certificate expires.",
				prometheus.Labels{"certificate": which}, func() float64 { return float64(at().Unix()) }))
		}
	}
	var errs []error
	for _, c := range all {
		errs = append(errs, m.registry.Register(c))
	}
	return errors.Join(errs...)
}
