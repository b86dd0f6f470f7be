package member

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/guest"
	"fermata/protocol/api"
)

// sluices holds those of a cluster's cards on bridges, without which each stop of a busy guest loses a frame. They last
// from round to round, because each has a network device, whose coming and going wakes udev and network managers.
type sluices map[bridgedCard]*kernelnet.Sluice

type bridgedCard struct {
	guest *guest.Guest
	spec  *api.NICSpec
}

// withTap does not keep the tap, because that must end with its guest.
func (c bridgedCard) withTap(use func(kernelnet.Tap) error) error {
	tap, err := c.guest.Machine.TAPFiles(c.spec.Name)
	if err != nil {
		return err
	}
	return errors.Join(use(tap), kernelnet.Tap(tap).Close())
}

var errLateSluice = errors.New("its tap needed a larger txqueuelen or the qdisc clsact while the guest was running")

// of returns the sluices of a guest, and makes those that it lacks. It leaves out a card that cannot get one.
// An error means that the guest may lose frames which no counter shows.
func (all sluices) of(g *guest.Guest) (own sluices, err error) {
	own = sluices{}
	for _, spec := range g.Spec.Nics {
		card := bridgedCard{g, spec}
		if spec.Bridge != "" && all[card] == nil {
			err = errors.Join(err, card.withTap(func(tap kernelnet.Tap) error {
				made, err := kernelnet.NewSluice(tap)
				if err != nil {
					return err
				}
				if all[card] = made; made.CameLate() {
					return fmt.Errorf("card %s: %w", spec.Name, errLateSluice)
				}
				return nil
			}))
		}
		if sluice := all[card]; sluice != nil {
			own[card] = sluice
		}
	}
	return own, err
}

func (all sluices) lost() (packets uint64) {
	for _, sluice := range all {
		packets += sluice.Lost()
	}
	return packets
}

// close works side by side, because the removal of a device waits for grace periods.
func (all sluices) close() {
	var closing sync.WaitGroup
	for _, sluice := range all {
		closing.Go(func() { _ = sluice.Close() }) // it holds no data
	}
	closing.Wait()
}

// shutSlowSluices comes before shutSluices. It deals with the cards that did not drain last time, such as one that its
// guest has not set up, so that the others need not stay shut meanwhile.
func (s *session) shutSlowSluices(ctx context.Context, g *guestCut) error {
	for card, sluice := range g.sluices {
		if sluice.WasSlow() {
			s.shutSluice(ctx, g, card)
		}
	}
	return context.Cause(ctx)
}

// shutSluices is the last step before the stop.
func (s *session) shutSluices(ctx context.Context, g *guestCut) error {
	for card, sluice := range g.sluices {
		if !sluice.IsShut() {
			s.shutSluice(ctx, g, card)
		}
	}
	return context.Cause(ctx)
}

// shutSluice waits only briefly, because the senders on a bridge do not wait.
func (s *session) shutSluice(ctx context.Context, g *guestCut, card bridgedCard) {
	if g.struck {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, min(turnDrain, s.drainBudget()))
	defer cancel()
	g.times.begin(stepDrain)
	if card.withTap(func(tap kernelnet.Tap) error { return g.sluices[card].Shut(ctx, tap) }) != nil {
		g.report.UndrainedNics++
	}
}

// openSluices is idempotent. The gates are open even after an error.
func (s *session) openSluices(g *guestCut) {
	for card, sluice := range g.sluices {
		before := sluice.Lost()
		if err := sluice.Open(); err != nil || sluice.Lost() > before {
			s.node.Host.Log.Warn("a card on a bridge has lost frames", "cluster", g.Cluster, "guest", g.Spec.Name,
				"card", card.spec.Name, "packets", sluice.Lost()-before, "error", err)
		}
	}
}

// abandonSluices opens those of a failed cut. QEMU may still be stopping the guest, which must not take the plug.
func (s *session) abandonSluices(ctx context.Context, g *guestCut) {
	if g.phase == stopped && slices.ContainsFunc(slices.Collect(maps.Values(g.sluices)), (*kernelnet.Sluice).IsShut) {
		_, _ = g.Machine.Status(ctx) // the attempt to resume it reports an error
	}
	s.openSluices(g)
}
