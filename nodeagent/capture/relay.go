package capture

import (
	"context"
	"errors"
	"fmt"

	"fermata/imageio/extent"
	"fermata/vmm/uffd"
)

// Relay connects a Tracker to memory that is still arriving from the repository. Another process creates the missing
// pages, write-protected, and passes the faults of writes on. Package pager implements it.
type Relay interface {
	faultSource
	// FD returns the userfaultfd with which the memory is registered.
	FD() *uffd.FD
	// Check returns an error if writes may have gone unreported.
	Check() error
	// Has reports whether a part of a block has arrived. Before that, its pages must not be read.
	Has(block string, part extent.Extent) bool
	// Await returns when a part of a block has arrived.
	Await(ctx context.Context, block string, part extent.Extent) error
}

// faultSource has the methods of uffd.FD with which a Tracker gets its faults.
type faultSource interface {
	Serve(handle func([]uffd.Fault)) error
	Stop()
	Close() error
}

// TrackRelayed is Track for memory that is still arriving. The Tracker owns relay, even after an error.
func (b *Budget) TrackRelayed(pid int, blocks []Block, relay Relay) (*Tracker, error) {
	var regions []*region
	for _, bl := range blocks {
		r, err := locate(pid, bl)
		if err == nil && r.anonymous {
			r.holes, err = openHoles(pid, r)
		}
		if err != nil {
			err = errors.Join(fmt.Errorf("memory %s: %w", bl.Name, err), relay.Close())
			for _, bl := range blocks {
				err = errors.Join(err, bl.File.Close())
			}
			for _, r := range regions {
				err = errors.Join(err, r.holes.close())
			}
			return nil, err
		}
		r.relay = relay
		if r.huge {
			r.pid = pid
		}
		regions = append(regions, r)
	}
	t := b.newTracker(relay.FD(), regions)
	t.pid, t.faults, t.relay = pid, relay, relay
	t.start()
	return t, nil
}

// has reports whether a part of the region can be read.
func (r *region) has(part extent.Extent) bool { return r.relay == nil || r.relay.Has(r.name, part) }

// await returns when a part of the region can be read.
func (r *region) await(ctx context.Context, part extent.Extent) error {
	if r.relay == nil {
		return nil
	}
	if err := r.relay.Await(ctx, r.name, part); err != nil {
		return fmt.Errorf("wait for memory %s: %w", r.name, err)
	}
	return nil
}

// admitOnArrival has a chunk loaded for which writers wait, and saves it. Otherwise only the sweep would ask for it,
// which may begin much later. It returns when the cut ends, at the latest.
func (c *Snapshot) admitOnArrival(ref chunkRef) {
	if ref.region.await(c.lasts, ref.region.chunkExtent(ref.index)) == nil { // the sweep meets the error, too
		c.tryAdmit(ref)
		c.pool.budget.spiller.noteBlocked()
	}
}
