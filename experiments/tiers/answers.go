package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/result"
	"fermata/protocol/wait"
)

const (
	closedPort = 9
	askEvery   = 500 * time.Millisecond // on average
)

// answersDuring returns how many ms a guest takes to answer a client outside its cluster while work runs. The answer
// is the refusal of a TCP connection. Without a wait for a checkpoint, it takes about a millisecond.
func (b *bench) answersDuring(ctx context.Context, work func(context.Context) error) (ms result.Sample, err error) {
	g, ctx := errgroup.WithContext(ctx)
	var done atomic.Bool
	g.Go(func() error {
		defer done.Store(true)
		return work(ctx)
	})
	guest := netip.AddrPortFrom(b.app.Address(1), closedPort).String()
	g.Go(func() error {
		return b.lab.Outside(nodes[0], bridge, b.app.Address(len(nodes)+1), func() error {
			for known := false; !done.Load() || len(ms) == 0; { // the first answer includes ARP
				begun := time.Now()
				_, err := new(net.Dialer).DialContext(ctx, "tcp4", guest)
				if !known && errors.Is(err, syscall.EHOSTUNREACH) && !done.Load() {
					continue
				}
				if !errors.Is(err, syscall.ECONNREFUSED) {
					return fmt.Errorf("want the guest to refuse a connection: %w", err)
				}
				if known {
					ms = append(ms, result.Milliseconds(time.Since(begun)))
				}
				known = true
				_ = wait.For(ctx, rand.N(2*askEvery)) // the next attempt reports the end of ctx
			}
			return nil
		})
	})
	err = g.Wait()
	return ms, err
}
