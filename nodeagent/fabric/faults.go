package fabric

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"fermata/nodeagent/fabric/impair"
	"fermata/nodeagent/fabric/port"
)

// BeginFault applies a rule to the frames for this node's guests, until its time is up or the incarnation ends that
// began in the epoch since. Repeating the call does nothing. With checkOnly, it changes nothing.
//
// On error ErrStale: the node has another incarnation of the cluster. On error impair.ErrRefused: the rule makes no
// sense, or the cluster has too many.
func (f *Fabric) BeginFault(cluster string, since uint64, rule impair.Rule, checkOnly bool) error {
	c, err := f.clusterNamed(cluster)
	switch {
	case err != nil:
	case c.since != since:
		err = fmt.Errorf("its incarnation began in epoch %d, not %d: %w", c.since, since, ErrStale)
	case checkOnly:
		err = c.faults.Check(rule)
	default:
		err = c.beginFault(rule)
	}
	if err != nil {
		return fmt.Errorf("begin a fault in cluster %s: %w", cluster, err)
	}
	return nil
}

func (c *cluster) beginFault(rule impair.Rule) error {
	err := c.faults.Begin(port.Now(), rule)
	if c.applyFaults(); err == nil && rule.Deaf {
		for _, p := range c.portsOf(rule.Cushion) {
			err = errors.Join(err, p.Purge())
		}
	}
	return err
}

// ReadFault returns what a rule has done, also after its time. With end, it first ends the rule, which releases the
// frames that it keeps, and then forgets it. It returns nil for an unknown rule or cluster.
func (f *Fabric) ReadFault(cluster, id string, end bool) (*impair.Status, error) {
	r, err := f.ReportFault(cluster, id, end)
	return r.Summary(), err
}

// ReportFault is ReadFault with the hits of each guest.
func (f *Fabric) ReportFault(cluster, id string, end bool) (*impair.Report, error) {
	c, err := f.clusterNamed(cluster)
	if err != nil {
		return nil, ignoreUnknown(err)
	}
	if end {
		defer c.applyFaults()
	}
	return c.faults.Report(port.Now(), id, end), nil
}

// ExpireFaults ends the rules of all clusters as if their time were up.
func (f *Fabric) ExpireFaults() {
	f.mu.Lock()
	clusters := slices.Collect(maps.Values(f.clusters))
	f.mu.Unlock()
	for _, c := range clusters {
		c.faults.Expire(port.Now())
		c.applyFaults()
	}
}

func (c *cluster) applyFaults() {
	for _, p := range c.allPorts() {
		p.ApplyFaults()
	}
	for _, u := range c.uplinks() {
		u.applyFaults()
	}
}
