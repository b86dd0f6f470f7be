package lab

import (
	"context"
	"errors"
	"slices"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// StartBudget limits the time until the nodes of a rootless lab can take guests.
const StartBudget = 2 * time.Minute

// awaitNodes returns when all nodes have registered. Those of an earlier lab may still count as alive, but they had
// other ports.
func (l *lab) awaitNodes(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, StartBudget, fault.New(fault.Unavailable,
		"the nodes have not registered within %s (see the logs in %s)", StartBudget, l.layout.dir))
	defer cancel()
	return wait.Backoff(ctx, 20*time.Millisecond, 100*time.Millisecond, func() (bool, error) {
		known, _ := l.listNodes(ctx) // the coordinator may not listen yet
		return !slices.ContainsFunc(l.nodes, func(p place) bool {
			return !slices.ContainsFunc(known, func(n *api.NodeInfo) bool { return n.GetAlive() && n.GetAddress() == p.service })
		}), nil
	})
}

// listNodes makes a new connection, because one that has failed would try again only after a pause.
func (l *lab) listNodes(ctx context.Context) ([]*api.NodeInfo, error) {
	c, err := client.Dial(ctx, client.Lab(l.layout.dir))
	if err != nil {
		return nil, err
	}
	reply, err := c.Operator().ListNodes(ctx, &api.ListNodesRequest{})
	return reply.GetNodes(), errors.Join(err, c.Close())
}
