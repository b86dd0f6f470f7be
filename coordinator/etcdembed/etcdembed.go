// Package etcdembed runs a single-member etcd inside the coordinator, for an installation
// on one machine. The coordinator uses it like any other etcd, through a client and a
// listener.
//
// There is no peer listener: a cluster with several members needs separate etcd processes.
// Anyone who can connect can read and write everything. The listener is therefore a unix
// socket in a private directory or a loopback address, or it requires a certificate with
// role coordinator.
package etcdembed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"fermata/protocol/address"
	"fermata/protocol/identity"
)

// Config holds what a Server needs.
type Config struct {
	// Dir is the data directory. It is created with mode 0700 if it is missing. Required.
	Dir string
	// Listen is unix:PATH or IP:PORT; port 0 selects a free port. Default
	// unix:DIR/etcd.sock.
	Listen string
	// Identity authenticates server and client, both with role coordinator. nil: plain
	// text, which is allowed only on loopback addresses and unix sockets.
	Identity *identity.Identity
	Logger   hclog.Logger // optional: discards when nil

	// UnsafeNoFsync trades the durability of every write for speed. Tests only.
	UnsafeNoFsync bool
}

// maxSocketPath is the longest path that fits into sun_path (unix(7)).
const maxSocketPath = 107

// Validate reports every problem at once.
func (c Config) Validate() error {
	var errs []error
	if c.Dir == "" {
		errs = append(errs, errors.New("dir: missing"))
	}
	listen := c.listen()
	if path, isUnix := strings.CutPrefix(listen, "unix:"); isUnix {
		if len(path) > maxSocketPath {
			errs = append(errs, fmt.Errorf("listen: socket path %s has %d bytes, at most %d are allowed", path, len(path), maxSocketPath))
		}
	} else if host, _, err := net.SplitHostPort(listen); err != nil || host != "localhost" && net.ParseIP(host) == nil {
		errs = append(errs, fmt.Errorf("listen: %q is neither unix:PATH nor IP:PORT", listen))
	}
	if c.Identity == nil {
		if err := identity.PlaintextAllowed(listen); err != nil {
			errs = append(errs, fmt.Errorf("listen: %w", err))
		}
	} else if p := c.Identity.Peer(); p.Role != identity.RoleCoordinator {
		errs = append(errs, fmt.Errorf("identity: %s, want role %s", p, identity.RoleCoordinator))
	}
	return errors.Join(errs...)
}

func (c Config) listen() string {
	if c.Listen == "" {
		return "unix:" + filepath.Join(c.Dir, "etcd.sock")
	}
	return c.Listen
}

// Server is an embedded etcd. It runs while Run runs.
type Server struct {
	cfg    Config       // immutable
	logger hclog.Logger // immutable
}

// New checks the configuration. Run starts etcd.
func New(cfg Config) (*Server, error) {
	if cfg.Dir != "" {
		abs, err := filepath.Abs(cfg.Dir)
		if err != nil {
			return nil, fmt.Errorf("configure embedded etcd: %w", err)
		}
		cfg.Dir = abs
	}
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure embedded etcd: %w", err)
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	return &Server{cfg: cfg, logger: cfg.Logger}, nil
}

const (
	// readyTimeout bounds a start. A new member elects itself in less than a second, and
	// one with a long log replays it first.
	readyTimeout = time.Minute
	dialTimeout  = 5 * time.Second

	// tickMs and electionMs make a single member elect itself quickly. There are no other
	// members whose heartbeats could be late.
	tickMs     = 20
	electionMs = 200

	// retention is how long etcd keeps old revisions. Only interrupted watches read them,
	// within seconds. A cluster with transient checkpoints may add twenty a second.
	retention = "1m"
)

// memberName is the name of the only member, and peerURL its peer address, on which nothing
// listens.
const (
	memberName = "fermata"
	peerURL    = "http://localhost:2380"
)

// ErrStopped is the cause with which the context of serve ends if etcd stops by itself.
var ErrStopped = errors.New("embedded etcd has stopped")

// Run starts etcd, calls serve with a client once etcd answers, and stops both when serve
// returns. The client must not be used after that. The context of serve ends with ctx, or
// with cause ErrStopped if etcd stops by itself. Run returns the error of serve or of etcd.
func (s *Server) Run(ctx context.Context, serve func(context.Context, *clientv3.Client) error) (err error) {
	if err := os.MkdirAll(s.cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("start embedded etcd: %w", err)
	}
	lock, err := lockDir(ctx, s.cfg.Dir)
	if err != nil {
		return fmt.Errorf("start embedded etcd: %w", err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if path, isUnix := address.Unix(s.cfg.listen()); isUnix {
		if err := address.RemoveStaleSocket(path); err != nil {
			return fmt.Errorf("start embedded etcd: %w", err)
		}
	}
	bridge := newZapBridge(s.logger)
	streams := newGate()
	cfg, err := s.etcdConfig(bridge, streams)
	if err == nil {
		err = dropUnbornLog(cfg.Dir)
	}
	if err != nil {
		return fmt.Errorf("start embedded etcd: %w", err)
	}
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		return fmt.Errorf("start embedded etcd: %w", err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		// e.Close below closes this channel at the latest.
		for err := range e.Err() {
			cancel(fmt.Errorf("%w: %w", ErrStopped, err))
		}
	}()
	defer func() {
		// Errors during the shutdown are of no interest.
		bridge.quiet()
		// Do both before Close, which otherwise waits for other clients for seconds.
		streams.close()
		e.Server.HardStop()
		e.Close()
		<-watched
		cancel(nil)
	}()
	if err := waitReady(ctx, e); err != nil {
		return fmt.Errorf("start embedded etcd: %w", err)
	}
	client, err := s.connect(e)
	if err != nil {
		return err
	}
	s.logger.Info("embedded etcd is ready", "endpoint", client.Endpoints()[0])
	// The client is closed before the server, so that anyone who still uses it gets an
	// error at once. Close returns only the error of its context, which has ended.
	defer func() { _ = client.Close() }()
	if err := s.makeRoom(ctx, client); err != nil {
		s.logger.Error("embedded etcd is out of space and cannot be compacted", "dir", s.cfg.Dir, "error", err)
	}
	err = serve(ctx, client)
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, ErrStopped) {
		return cause
	}
	return err
}

func waitReady(ctx context.Context, e *embed.Etcd) error {
	timer := time.NewTimer(readyTimeout)
	defer timer.Stop()
	select {
	case <-e.Server.ReadyNotify():
		return nil
	case <-e.Server.StopNotify():
		return ErrStopped
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-timer.C:
		return fmt.Errorf("not ready after %s", readyTimeout)
	}
}

func (s *Server) connect(e *embed.Etcd) (*clientv3.Client, error) {
	cfg := clientv3.Config{
		Endpoints:   []string{s.endpoint(e)},
		DialTimeout: dialTimeout,
		DialOptions: []grpc.DialOption{grpc.WithNoProxy()},
		Logger:      zap.NewNop(), // the calls also return every error
	}
	if path, isUnix := strings.CutPrefix(s.cfg.listen(), "unix:"); isUnix {
		// The client parses endpoints as URLs, which cannot contain every path.
		cfg.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", path)
		})}
	}
	if s.cfg.Identity != nil {
		cfg.TLS = s.cfg.Identity.Client(identity.RoleCoordinator, s.cfg.Identity.Peer().Name)
	}
	client, err := clientv3.New(cfg)
	if err != nil {
		return nil, fmt.Errorf("connect to embedded etcd: %w", err)
	}
	return client, nil
}

// endpoint returns the address of the listener for a client, with the actual port.
func (s *Server) endpoint(e *embed.Etcd) string {
	scheme, address := e.Config().ListenClientUrls[0].Scheme, e.Clients[0].Addr().String()
	if strings.HasPrefix(scheme, "unix") {
		return scheme + ":" + (&url.URL{Path: address}).EscapedPath()
	}
	return scheme + "://" + address
}

func (s *Server) etcdConfig(bridge *zapBridge, streams *gate) (*embed.Config, error) {
	client, err := s.clientURL()
	if err != nil {
		return nil, err
	}
	peer, err := url.Parse(peerURL)
	if err != nil {
		return nil, err
	}
	cfg := embed.NewConfig()
	cfg.Name = memberName
	cfg.Dir = filepath.Join(s.cfg.Dir, "data")
	cfg.ListenPeerUrls = nil
	cfg.AdvertisePeerUrls = []url.URL{*peer}
	cfg.InitialCluster = memberName + "=" + peerURL
	cfg.ListenClientUrls = []url.URL{*client}
	cfg.AdvertiseClientUrls = []url.URL{*client}
	cfg.EnableGRPCGateway = false // no client uses JSON
	cfg.TickMs, cfg.ElectionMs = tickMs, electionMs
	cfg.AutoCompactionMode = embed.CompactorModePeriodic
	cfg.AutoCompactionRetention = retention
	cfg.SnapshotCatchUpEntries = 1 // by default, 5,000 writes stay in memory for followers, of which there are none
	cfg.UnsafeNoFsync = s.cfg.UnsafeNoFsync
	cfg.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainStreamInterceptor(streams.intercept)}
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.New(bridge, zap.WithFatalHook(lastWords{s.cfg.Dir})))
	if id := s.cfg.Identity; id != nil {
		files := id.Files()
		cfg.ClientTLSInfo.CertFile = files.Cert
		cfg.ClientTLSInfo.KeyFile = files.Key
		cfg.ClientTLSInfo.TrustedCAFile = files.CA
		cfg.ClientTLSInfo.ClientCertAuth = true
		// Every coordinator certificate has this name, and no other certificate does.
		cfg.ClientTLSInfo.AllowedHostnames = []string{identity.RoleCoordinator.HostName()}
		cfg.TlsMinVersion = "TLS1.3"
	}
	return cfg, nil
}

func (s *Server) clientURL() (*url.URL, error) {
	if path, isUnix := strings.CutPrefix(s.cfg.listen(), "unix:"); isUnix {
		if !filepath.IsAbs(path) {
			abs, err := filepath.Abs(path)
			if err != nil {
				return nil, err
			}
			path = abs
		}
		return &url.URL{Scheme: s.scheme("unix"), Path: path}, nil
	}
	return &url.URL{Scheme: s.scheme("http"), Host: s.cfg.listen()}, nil
}

// scheme returns the URL scheme, with an s appended if TLS is used.
func (s *Server) scheme(plain string) string {
	if s.cfg.Identity != nil {
		return plain + "s"
	}
	return plain
}
