package dataplane

import (
	"context"
	"errors"
	"fmt"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/impair"
)

// BeginFault implements Plane.
func (c *Client) BeginFault(cluster string, since uint64, rule impair.Rule, checkOnly bool) error {
	begin := opBeginFault
	if rule.Host {
		begin = opHostFault
	}
	err := c.do(request{Op: begin, Cluster: cluster, Since: since, Rule: rule, CheckOnly: checkOnly})
	switch {
	case isUnknownRequest(err):
		return fmt.Errorf("%w: the node's data plane runs an older build, and could not hand over to the agent's",
			impair.ErrRefused)
	case errors.Is(err, errTooLarge):
		return fmt.Errorf("%w: it has too many links or cards: %w", impair.ErrRefused, err)
	}
	return err
}

// ReadFault implements Plane.
func (c *Client) ReadFault(cluster, id string, end bool) (*impair.Status, error) {
	r, err := c.ReportFault(cluster, id, end)
	return r.Summary(), err
}

// ReportFault implements Plane.
func (c *Client) ReportFault(cluster, id string, end bool) (*impair.Report, error) {
	answer, _, err := c.call(context.Background(), request{Op: opReadFault, Cluster: cluster, ID: id, End: end}, nil)
	if isUnknownRequest(err) {
		return nil, nil
	}
	return answer.Fault, err
}

// isUnknownRequest reports whether a call about faults has failed because the process does not know them. A process
// that knows them never answers these calls with ErrMalformed.
func isUnknownRequest(err error) bool { return errors.Is(err, fabric.ErrMalformed) }
