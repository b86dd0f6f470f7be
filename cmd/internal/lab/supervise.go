package lab

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"fermata/protocol/wait"
)

// restartDelay is the time before a daemon that ended is started again.
const restartDelay = time.Second

// tier is a group of daemons that are stopped together.
type tier struct {
	starts []func() (*daemon, error)
	// vital means that a daemon that exits by itself cannot serve, so that the whole lab stops. Otherwise it
	// is started again, like one that was killed.
	vital bool
}

// supervise runs the daemons until ctx ends. It then stops the agents, the coordinators and etcd, in this
// order.
func (l *lab) supervise(ctx context.Context, net network) (err error) {
	defer func() { err = errors.Join(err, net.Close()) }()
	tiers, err := l.connect(net)
	if err != nil {
		return err
	}
	defer l.certificates().keep(ctx)()
	ctx, fail := context.WithCancel(ctx)
	defer fail()
	return l.runTiers(ctx, fail, tiers)
}

// connect gives the daemons their places on the network, and returns them. Each tier needs the one before.
func (l *lab) connect(net network) ([]tier, error) {
	etcd, coordinators, agents := tier{vital: true}, tier{vital: true}, tier{}
	for i := 0; l.cfg.runsEtcd() && i < etcdMembers; i++ {
		etcd.starts = append(etcd.starts, func() (*daemon, error) { return l.startEtcd(i) })
	}
	for i := range l.cfg.Coordinators {
		at, err := net.coordinator(i)
		if err != nil {
			return nil, err
		}
		l.coordinators = append(l.coordinators, at)
		coordinators.starts = append(coordinators.starts, func() (*daemon, error) { return l.startCoordinator(i) })
	}
	for i := range l.cfg.Nodes {
		at, err := net.node(i)
		if err != nil {
			return nil, err
		}
		l.nodes = append(l.nodes, at)
		agents.starts = append(agents.starts, func() (*daemon, error) { return l.startAgent(nodeName(i), at) })
	}
	return []tier{etcd, coordinators, agents}, l.writePrometheusConfig()
}

// runTiers runs the first tier for as long as the others run, and the last one until ctx ends. fail ends ctx.
func (l *lab) runTiers(ctx context.Context, fail func(), tiers []tier) error {
	if len(tiers) == 0 {
		if l.cfg.Rootless {
			if err := l.awaitNodes(ctx); err != nil && ctx.Err() == nil {
				return err
			}
			l.starting.Store(false)
		}
		link, stop := l.servePage(ctx)
		defer stop()
		if ctx.Err() == nil && l.cfg.Ready != nil {
			l.cfg.Ready(l.layout.socket(0), link)
		}
		<-ctx.Done()
		return nil
	}
	t := tiers[0]
	needed, stop := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan error, len(t.starts))
	for _, start := range t.starts {
		first, err := start()
		go func() {
			if err == nil {
				err = l.keep(needed, first, start, t.vital)
			}
			if err != nil {
				fail()
			}
			ended <- err
		}()
	}
	errs := []error{l.runTiers(ctx, fail, tiers[1:])}
	stop()
	for range t.starts {
		errs = append(errs, <-ended)
	}
	return errors.Join(errs...)
}

// keep runs a daemon until ctx ends. It starts one that has died again, as systemd would. Guests keep running
// in the meantime.
func (l *lab) keep(ctx context.Context, p *daemon, start func() (*daemon, error), vital bool) (err error) {
	for {
		select {
		case <-ctx.Done():
			return p.stop()
		case <-p.done:
		}
		switch {
		case p.killed():
			l.cfg.Logger.Warn("daemon was killed, starting it again", "daemon", p.name, "reason", p.err)
		case l.starting.Load() && p.err != nil:
			return fmt.Errorf("the %s cannot start: %s (see %s)", p.name, strings.TrimPrefix(LastLine(p.log), "fermata: "), p.log)
		case vital && p.err == nil:
			return fmt.Errorf("the %s was told to end (see %s)", p.name, p.log)
		case vital:
			return fmt.Errorf("the %s ended: %w (see %s)", p.name, p.err, p.log)
		default:
			l.cfg.Logger.Warn("daemon ended, starting it again", "daemon", p.name, "reason", p.err)
		}
		if wait.For(ctx, restartDelay) != nil {
			return nil
		}
		if p, err = start(); err != nil {
			return err
		}
	}
}
