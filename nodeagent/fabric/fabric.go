package fabric

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/link"
	"fermata/nodeagent/fabric/port"
	"fermata/protocol/wait"
)

const (
	// maxConnections bounds the connections served at a time, including those of
	// strangers. A cluster needs only one for each peer.
	maxConnections = 4096
	// acceptRetry is the delay before the next accept when the process is out of descriptors.
	acceptRetry = 50 * time.Millisecond
)

// Fabric is the switch of one node.
//
// Concurrency: safe for use by several goroutines.
type Fabric struct {
	cfg       Config         // immutable
	log       hclog.Logger   // immutable
	limits    port.Limits    // immutable
	transport link.Transport // immutable
	sentinel  port.Sentinel  // immutable after Resume
	links     atomic.Uint64  // number of links made so far, which numbers the newest
	memory    frame.Memory

	mu       sync.Mutex
	running  bool                // guarded by mu; Run was called
	closed   bool                // guarded by mu; the fabric is frozen, or Run has ended or is ending
	clusters map[string]*cluster // guarded by mu
}

// New returns a switch without clusters. It accepts no links until Run is called.
func New(cfg Config) (*Fabric, error) {
	cfg.applyDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("fabric configuration: %w", err)
	}
	f := &Fabric{
		cfg:    cfg,
		log:    cfg.Logger,
		limits: port.Limits{QueueBytes: cfg.QueueBytes, HoldBytes: cfg.HoldBytes, LinkBytes: cfg.LinkBytes, StallTime: cfg.StallTime},
		transport: link.Transport{
			Node: cfg.Node, ServerTLS: cfg.ServerTLS, PeerName: cfg.PeerName, ClientTLS: cfg.ClientTLS,
			AfterRevocation: cfg.AfterRevocation,
		},
		sentinel: port.NewSentinel(),
		clusters: make(map[string]*cluster),
	}
	f.SetTotalBytes(cfg.TotalBytes)
	return f, nil
}

// SetTotalBytes changes Config.TotalBytes; 0 selects the default. If the fabric already
// holds more, it drops nothing but takes fewer new frames until it is below the limit.
func (f *Fabric) SetTotalBytes(n int64) {
	if n == 0 {
		n = DefaultTotalBytes
	}
	f.memory.SetLimit(n)
}

// Used returns the memory that the fabric's frames occupy, in bytes, including overhead.
func (f *Fabric) Used() int64 { return f.memory.Used() }

// Run accepts the links of other nodes until ctx ends or the listener fails. It then
// removes every cluster and returns when all goroutines of the fabric have ended. From
// then on, all calls fail with ErrClosed. The end of ctx is not an error. Run can be
// called only once.
func (f *Fabric) Run(ctx context.Context) error {
	f.mu.Lock()
	if f.running {
		f.mu.Unlock()
		return errors.New("run fabric: called twice")
	}
	f.running = true
	f.mu.Unlock()

	var handlers errgroup.Group
	handlers.SetLimit(maxConnections)
	serving, stop := context.WithCancel(ctx)
	closed := make(chan struct{})
	context.AfterFunc(serving, func() {
		defer close(closed)
		_ = f.cfg.Listener.Close()
	})
	err := f.accept(serving, &handlers)
	stop()
	<-closed // a last connection may have ended accept before that
	if err := errors.Join(err, f.shutdown(), handlers.Wait()); err != nil {
		return fmt.Errorf("run fabric: %w", err)
	}
	return nil
}

// accept serves each connection in a goroutine of handlers until ctx ends.
func (f *Fabric) accept(ctx context.Context, handlers *errgroup.Group) error {
	for {
		conn, err := f.cfg.Listener.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = conn.Close()
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("accept links: %w", err)
		case err != nil:
			// The process is out of descriptors, or the peer hung up before the accept.
			f.log.Warn("link not accepted", "error", err)
			_ = wait.For(ctx, acceptRetry)
			continue
		}
		served := handlers.TryGo(func() error {
			f.serve(ctx, conn)
			return nil
		})
		if !served {
			f.log.Warn("link not accepted: too many connections", "remote", conn.RemoteAddr(), "limit", maxConnections)
			_ = conn.Close()
		}
	}
}

// shutdown removes all clusters and refuses new ones.
func (f *Fabric) shutdown() error {
	f.mu.Lock()
	f.closed = true
	clusters := slices.Collect(maps.Values(f.clusters))
	clear(f.clusters)
	f.mu.Unlock()
	var errs []error
	for _, c := range clusters {
		errs = append(errs, c.close())
	}
	return errors.Join(errs...)
}

func (f *Fabric) clusterNamed(name string) (*cluster, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, ErrClosed
	}
	c := f.clusters[name]
	if c == nil {
		return nil, ErrUnknownCluster
	}
	return c, nil
}
