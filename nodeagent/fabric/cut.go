package fabric

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"fermata/nodeagent/fabric/link"
	"fermata/protocol/cut"
)

// nodeCut is this node's part of one cut of one cluster.
type nodeCut struct {
	epoch   uint64          // immutable; the epoch that begins after the cut
	members map[string]bool // immutable; the other nodes of the round
	marked  bool            // guarded by cluster.mu; this node has sent its markers
	counted bool            // guarded by cluster.mu; the recorded frames are in the ports' counters
	flush   *flush          // guarded by cluster.mu; nil before the markers, and without networks in the kernel
}

// BeginCut opens the cut of an epoch. From now on, links queue more frames before they hold
// up a guest, and a frame of the new epoch waits until its receiver has passed the cut, at
// most for patience. After that it is delivered, and the receiver can no longer pass this
// cut (ErrOrphan). members are the nodes of the round; this node may be among them. BeginCut
// replaces an older cut that was not ended. Repeating it does nothing.
//
// On error ErrStale: the cluster has already reached this epoch or a later one.
func (f *Fabric) BeginCut(cluster string, epoch uint64, members []string, patience time.Duration) error {
	c, err := f.clusterNamed(cluster)
	if err == nil {
		err = c.beginCut(epoch, members, patience)
	}
	return cutError("begin cut", cluster, epoch, err)
}

func (c *cluster) beginCut(epoch uint64, members []string, patience time.Duration) error {
	others := make(map[string]bool, len(members))
	for _, m := range members {
		if m != c.fabric.cfg.Node {
			others[m] = true
		}
	}
	links, err := c.replaceCut(epoch, others, patience)
	for _, l := range links {
		l.Relax()
	}
	return err
}

func (c *cluster) replaceCut(epoch uint64, members map[string]bool, patience time.Duration) (map[string]*link.Sender, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	if c.cut != nil && c.cut.epoch == epoch && maps.Equal(c.cut.members, members) {
		return nil, nil
	}
	if epoch <= c.epoch.Load() || c.cut != nil && epoch <= c.cut.epoch {
		return nil, fmt.Errorf("cluster is in epoch %d: %w", c.epoch.Load(), ErrStale)
	}
	for m := range members {
		if c.links[m] == nil {
			return nil, fmt.Errorf("member %s is not a peer", m)
		}
	}
	for node := range c.links {
		if !members[node] {
			return nil, fmt.Errorf("peer %s is not a member: no channel state would record its frames", node)
		}
	}
	c.cut.abandon()
	c.cut = &nodeCut{epoch: epoch, members: members}
	c.openCut.Patience.Store(int64(patience))
	c.openCut.Epoch.Store(epoch)
	c.closeChannels() // of an older cut
	c.changed.Raise() // calls that wait for an older cut fail
	return c.links, nil
}

// Recolour sets a guest's point on the cut. All frames that the guest sends from here on
// belong to the new epoch. Frames of older epochs that reach it are recorded, beginning with
// those already queued for it. Recolour first waits until every frame that the guest has
// sent is in a port's queue or on a link. Repeating it does nothing.
//
// Preconditions: the guest is stopped, its ports are gated, and Reclaim was called for those
// that did not drain. The fabric checks this as far as it can.
//
// On error ErrOrphan: the guest has received a frame that was sent after its sender's point,
// because the cut came too late. This cut cannot be completed; one of the next epoch can.
// The same holds for ErrOverrun.
func (f *Fabric) Recolour(ctx context.Context, cluster string, epoch uint64, guest string) error {
	c, err := f.clusterNamed(cluster)
	if err == nil {
		err = c.recolour(ctx, epoch, guest)
	}
	return cutError("recolour guest "+guest, cluster, epoch, err)
}

func (c *cluster) recolour(ctx context.Context, epoch uint64, guest string) error {
	ports := c.portsOf(guest)
	for {
		if err := c.drainEgress(ctx, ports); err != nil {
			return err
		}
		// A reader that checks its empty socket once more may look busy.
		if err := c.passCut(epoch, ports); !errors.Is(err, ErrNotDrained) {
			return err
		}
	}
}

// passCut lets all ports of a guest pass a cut, or none of them.
func (c *cluster) passCut(epoch uint64, ports []*Port) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := c.cutLocked(epoch); err != nil {
		return err
	}
	for _, p := range ports {
		if err := p.CheckCut(epoch); err != nil {
			return fmt.Errorf("nic %s: %w", p.Key(), err)
		}
	}
	for _, p := range ports {
		if p.PassCut(epoch) {
			c.networks[p.Network()].publish(p, epoch, nil)
		}
	}
	return nil
}

func (c *cluster) drainEgress(ctx context.Context, ports []*Port) error {
	if idle, err := egressIdle(ports); err != nil || idle {
		return err // idle is the usual case: the readers were faster than the stop
	}
	c.openCut.Draining.Add(1)
	defer c.openCut.Draining.Add(-1)
	c.relax()
	for _, p := range ports {
		if err := p.AwaitEgress(ctx); err != nil {
			return fmt.Errorf("nic %s: %w: %w", p.Key(), ErrNotDrained, err)
		}
	}
	return nil
}

// relax wakes all senders that wait for room in a queue, so that they check its limit again.
func (c *cluster) relax() {
	c.mu.Lock()
	ports, links := c.portsLocked(), c.links
	c.mu.Unlock()
	for _, p := range ports {
		p.Relax()
	}
	for _, l := range links {
		l.Relax()
	}
}

func egressIdle(ports []*Port) (bool, error) {
	for _, p := range ports {
		if idle, err := p.EgressIdle(); err != nil || !idle {
			return false, err
		}
	}
	return true, nil
}

// SendMarkers closes this node's channels to the other nodes. It sends a marker to every
// member, behind all frames that the node's guests sent before their points. Repeating it
// does nothing.
//
// On error ErrNotCut: a guest has not passed the cut.
func (f *Fabric) SendMarkers(cluster string, epoch uint64) error {
	c, err := f.clusterNamed(cluster)
	if err == nil {
		err = c.sendMarkers(epoch)
	}
	return cutError("send markers", cluster, epoch, err)
}

func (c *cluster) sendMarkers(epoch uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	ct, err := c.cutLocked(epoch)
	if err != nil || ct.marked {
		return err
	}
	for _, p := range c.ports {
		if !p.HasPassed(epoch) {
			return fmt.Errorf("nic %s: %w", p.Key(), ErrNotCut)
		}
	}
	c.epoch.Store(epoch)
	c.beginFlush(ct)
	for node := range ct.members {
		if l := c.links[node]; l != nil {
			l.SendMarker(epoch)
		}
	}
	ct.marked = true
	return nil
}

// WaitMarkers waits until every member's marker has arrived. The channels from the other
// nodes are then closed: every frame that was sent to this node's guests before the cut and
// not received before it has been recorded.
//
// After an error the cut is still open, and the call may be repeated. The exceptions are
// ErrStale (a newer cut has begun, here or at a member) and ErrClosed.
func (f *Fabric) WaitMarkers(ctx context.Context, cluster string, epoch uint64) error {
	c, err := f.clusterNamed(cluster)
	if err == nil {
		err = c.waitMarkers(ctx, epoch)
	}
	return cutError("wait for markers", cluster, epoch, err)
}

func (c *cluster) waitMarkers(ctx context.Context, epoch uint64) error {
	for {
		missing, changed, err := c.missingMarkers(epoch)
		if err != nil || len(missing) == 0 {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("no marker from %s: %w", strings.Join(missing, ", "), context.Cause(ctx))
		}
	}
}

// missingMarkers returns the members whose marker has not arrived, and a channel that is
// closed when that may have changed.
func (c *cluster) missingMarkers(epoch uint64) ([]string, <-chan struct{}, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ct, err := c.cutLocked(epoch)
	if err != nil {
		return nil, nil, err
	}
	var missing []string
	for _, node := range slices.Sorted(maps.Keys(ct.members)) {
		switch marker := c.markers[node]; {
		case marker > epoch:
			return nil, nil, fmt.Errorf("member %s has reached epoch %d: %w", node, marker, ErrStale)
		case !cut.Closed(epoch, marker):
			missing = append(missing, node)
		}
	}
	return missing, c.changed.Wait(), nil
}

// ChannelState ends the recording and returns the recorded frames of each local NIC: those
// that were sent before the cut and not received before it, oldest first. NICs without such
// frames are omitted. The frames may be shared with the queues and must not be modified.
//
// On error ErrChannelsOpen: this node has not sent its markers, or a member's marker has not
// arrived. On error ErrChannelFull: the frames of one NIC exceeded twice HoldBytes, or the
// fabric exceeded TotalBytes.
func (f *Fabric) ChannelState(cluster string, epoch uint64) (map[PortKey][][]byte, error) {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return nil, cutError("take channel state", cluster, epoch, err)
	}
	state, err := c.channelState(epoch)
	return state, cutError("take channel state", cluster, epoch, err)
}

func (c *cluster) channelState(epoch uint64) (map[PortKey][][]byte, error) {
	missing, _, err := c.missingMarkers(epoch)
	if err != nil {
		return nil, err
	}
	if len(missing) > 0 {
		return nil, fmt.Errorf("no marker from %s: %w", strings.Join(missing, ", "), ErrChannelsOpen)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	ct, err := c.cutLocked(epoch)
	if err != nil {
		return nil, err
	}
	if !ct.marked {
		return nil, fmt.Errorf("this node has not sent its markers: %w", ErrChannelsOpen)
	}
	if err := ct.flush.check(); err != nil {
		return nil, err
	}
	state := make(map[PortKey][][]byte)
	for key, p := range c.ports {
		frames, err := p.Recorded()
		if err != nil {
			return nil, fmt.Errorf("nic %s: %w", key, err)
		}
		if len(frames) > 0 {
			state[key] = frames
		}
	}
	if !ct.counted {
		ct.counted = true
		for key, frames := range state {
			c.ports[key].Counters.Recorded.Add(uint64(len(frames)))
		}
	}
	return state, nil
}

// EndCut closes the cut of an epoch, whether it was completed or abandoned. Frames that
// waited until their receiver had passed it are delivered. Gates stay closed until Ungate.
// EndCut does nothing if that cut is not open.
func (f *Fabric) EndCut(cluster string, epoch uint64) {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return // the cut has ended with its cluster
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cut == nil || c.cut.epoch != epoch {
		return
	}
	c.cut.abandon()
	c.cut = nil
	c.openCut.Epoch.Store(0)
	c.closeChannels()
	c.changed.Raise()
}

// closeChannels drops the frames that the ports have recorded, and lets their writers check
// whether early frames still have to wait.
//
// Preconditions: mu is held.
func (c *cluster) closeChannels() {
	for _, p := range c.ports {
		p.EndCut()
	}
}

// cutLocked returns the open cut of an epoch.
//
// Preconditions: mu is held.
func (c *cluster) cutLocked(epoch uint64) (*nodeCut, error) {
	switch {
	case c.closed:
		return nil, ErrClosed
	case c.cut == nil:
		return nil, errors.New("no cut is open")
	case c.cut.epoch != epoch:
		return nil, fmt.Errorf("the open cut is that of epoch %d: %w", c.cut.epoch, ErrStale)
	}
	return c.cut, nil
}

func cutError(what, cluster string, epoch uint64, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s of cluster %s in epoch %d: %w", what, cluster, epoch, err)
}
