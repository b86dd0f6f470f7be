package monitor

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/protocol/identity"
	"fermata/protocol/wait/waittest"
)

const patience = time.Minute

// daemon hangs while its lock is held.
type daemon struct {
	lock  sync.Mutex
	ready atomic.Bool
}

func (d *daemon) Run(ctx context.Context) error { <-ctx.Done(); return nil }
func (d *daemon) Started() bool                 { return false }

func (d *daemon) Ping() {
	d.lock.Lock()
	defer d.lock.Unlock()
}

func (d *daemon) Ready(context.Context) error {
	if !d.ready.Load() {
		return errors.New("waiting for etcd")
	}
	return nil
}

// announcement takes the address of the listener from the log.
type announcement chan string

func (a announcement) Write(line []byte) (int, error) {
	if found := regexp.MustCompile(`address=(\S+)`).FindSubmatch(line); found != nil {
		a <- string(found[1])
	}
	return len(line), nil
}

// watch runs a Monitor until the test ends, and returns its address.
func watch(t *testing.T, d Daemon, id *identity.Identity, l Listener) string {
	t.Helper()
	l.Listen = "127.0.0.1:0"
	at := make(announcement, 1)
	m, err := New(t.Context(), Config{
		Role: identity.RoleAgent, Identity: id, Listener: l, Logger: hclog.New(&hclog.LoggerOptions{Output: at}),
	})
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- m.Run(t.Context(), d, nil) }()
	select {
	case err := <-ended:
		t.Fatal(err)
	case address := <-at:
		t.Cleanup(func() {
			if err := <-ended; err != nil {
				t.Log(err)
			}
		})
		return address
	}
	return ""
}

// get returns the status and the body of a reply, or 0 and the error.
func get(config *tls.Config, url, host string) (int, string) {
	req, _ := http.NewRequest(http.MethodGet, url, nil)
	req.Host = host
	reply, err := (&http.Transport{TLSClientConfig: config}).RoundTrip(req)
	if err != nil {
		return 0, err.Error()
	}
	defer func() { _ = reply.Body.Close() }()
	body, _ := io.ReadAll(reply.Body)
	return reply.StatusCode, string(body)
}

func issuer(t *testing.T) func(identity.Role) *identity.Identity {
	dir := t.TempDir()
	if err := identity.CreateCA(dir, 0); err != nil {
		t.Fatal(err)
	}
	return func(role identity.Role) *identity.Identity {
		f, err := identity.Issue(dir, identity.Request{Role: role, Name: "x", Replace: true},
			filepath.Join(dir, string(role)))
		id, loadErr := identity.Load(f.Cert, f.Key, f.CA)
		if err != nil || loadErr != nil {
			t.Fatal(err, loadErr)
		}
		return id
	}
}

func TestListener_AdmitsByRole(t *testing.T) {
	issue := issuer(t)
	agent := issue(identity.RoleAgent)
	url := "https://" + watch(t, &daemon{}, agent, Listener{Pprof: true})
	client := func(id *identity.Identity) *tls.Config { return id.Client(identity.RoleAgent, "") }
	anonymous := client(agent)
	anonymous.GetClientCertificate = nil
	for who, c := range map[string]struct {
		config           *tls.Config
		metrics, profile int
	}{
		"operator":  {client(issue(identity.RoleOperator)), http.StatusOK, http.StatusOK},
		"viewer":    {client(issue(identity.Viewer)), http.StatusOK, http.StatusForbidden},
		"metrics":   {client(issue(identity.RoleMetrics)), http.StatusOK, http.StatusForbidden},
		"agent":     {client(agent), 0, 0},
		"anonymous": {anonymous, 0, 0},
	} {
		status, body := get(c.config, url+"/metrics", "")
		if status != c.metrics || status != 0 && !strings.Contains(body, `timestamp_seconds{certificate="authority"}`) {
			t.Errorf("%s: metrics: status %d, want %d: %s", who, status, c.metrics, body)
		}
		if status, _ := get(c.config, url+"/debug/pprof/heap", ""); status != c.profile {
			t.Errorf("%s: profile: status %d, want %d", who, status, c.profile)
		}
	}
}

func TestListener_TellsHealthFromReadiness(t *testing.T) {
	t.Parallel()
	d := &daemon{}
	url := "http://" + watch(t, d, nil, Listener{})
	want := func(path, host string, status int, text string) {
		t.Helper()
		if got, body := get(nil, url+path, host); got != status || !strings.Contains(body, text) {
			t.Errorf("%s: status %d and %q, want %d and %q", path, got, body, status, text)
		}
	}
	want("/healthz", "", http.StatusOK, "ok")
	want("/readyz", "", http.StatusServiceUnavailable, "waiting for etcd")
	want("/metrics", "", http.StatusOK, "\nfermata_ready 0")
	d.ready.Store(true)
	want("/readyz", "localhost", http.StatusOK, "ok")
	want("/metrics", "rebound.example", http.StatusForbidden, "loopback")
	want("/debug/pprof/heap", "", http.StatusNotFound, "")
	d.lock.Lock()
	defer d.lock.Unlock()
	want("/healthz", "", http.StatusServiceUnavailable, "does not respond")
}

func TestNew_IsOffUntilConfigured(t *testing.T) {
	m, err := New(t.Context(), Config{})
	if err != nil || m.Metrics() != nil || m.Tracer() != nil || NotifySystemd(func(string) string { return "" }) != nil {
		t.Fatalf("%+v, %v", m, err)
	}
	m.Close()
}

func TestConfig_RefusesMistakes(t *testing.T) {
	id := issuer(t)(identity.RoleAgent)
	for want, c := range map[string]Config{
		"metrics: listen: missing": {Listener: Listener{Pprof: true}},
		"want HOST:PORT":           {Listener: Listener{Listen: "unix:/run/m.sock"}},
		"192.0.2.1:7490":           {Listener: Listener{Listen: "192.0.2.1:7490"}},
		"0.0.0.0:7490":             {Listener: Listener{Listen: "0.0.0.0:7490", Plaintext: true}, Identity: id},
		"want https://HOST:PORT":   {Collector: Collector{Endpoint: "localhost:4317"}},
		"192.0.2.1:4317":           {Collector: Collector{Endpoint: "http://192.0.2.1:4317"}},
		"ca: needs":                {Collector: Collector{Endpoint: "http://127.0.0.1:4317", CA: id.Files().CA}},
		"no certificate":           {Collector: Collector{Endpoint: "https://127.0.0.1:4317", CA: id.Files().Key}},
	} {
		if err := c.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want an error with %q", c, err, want)
		}
	}
}

// TestSystemd_StarvesTheWatchdogOfADeadlock also shows that a daemon that never starts does not keep systemd waiting.
func TestSystemd_StarvesTheWatchdogOfADeadlock(t *testing.T) {
	t.Parallel()
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: "@fermata-test-" + rand.Text()})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = manager.Close() }()
	d := &daemon{}
	s := &Systemd{socket: manager.LocalAddr().String(), every: 10 * time.Millisecond, patience: time.Millisecond}
	s.watch(&probe{Daemon: d})
	s.begin()
	defer s.Close()
	await := func(want string) {
		t.Helper()
		waittest.Until(t, patience, want, func() bool {
			buffer := make([]byte, 1024)
			_ = manager.SetReadDeadline(time.Now().Add(time.Second))
			n, _ := manager.Read(buffer)
			return string(buffer[:max(n, 0)]) == want
		})
	}
	await("READY=1\nWATCHDOG=1\nSTATUS=waiting for etcd\n")
	d.lock.Lock()
	await("READY=1\nSTATUS=the daemon does not respond\n")
	d.ready.Store(true)
	d.lock.Unlock()
	await("READY=1\nWATCHDOG=1\nSTATUS=ready\n")
}
