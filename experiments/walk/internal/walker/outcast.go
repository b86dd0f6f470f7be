package walker

import (
	"errors"
	"slices"
	"time"

	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/api"
)

// outcast cuts a node off until it counts as lost, and rolls a cluster back without it. When the node returns, it must
// end its copies of the guests.
func (a *act) outcast() error {
	if len(a.rig.Nodes) < 2 {
		return errSkipped
	}
	return a.visit(a.newVisitor(visitorPrefix), func(v *act) error {
		c, err := v.current()
		if err == nil {
			err = v.take()
		}
		if err != nil {
			return err
		}
		n := v.nodeNamed(c.GetGuests()[0].GetNode())
		other := v.rig.Nodes[(slices.Index(v.rig.Nodes, n)+1)%len(v.rig.Nodes)]
		v.away(n, "cut off")
		v.note(func(t *turn) { t.Lossy, t.mayFall = true, true })
		plug, err := n.Unplug()
		if err != nil {
			return err
		}
		err = inTurn(func() error { return v.awaitLost(n) },
			func() error { return v.mustRefuseAll("checkpoint $", "cluster start $") },
			func() error { return v.restore("rollback", "", "--on "+other.Name) }, v.question)
		if v.disturbed, err = time.Now(), errors.Join(err, plug()); err != nil {
			return err
		}
		return inTurn(func() error { return v.awaitSingle(v.ctx) }, func() error { return v.awaitNodes(v.ctx) }, v.question)
	})
}

// awaitLost waits until the lease of a silent node has expired.
func (a *act) awaitLost(n *rig.Host) error {
	return a.await(a.ctx, model.Stuck, func() error {
		info, err := ask(a.ctx, a.walker, api.OperatorClient.GetNode, &api.GetNodeRequest{Name: n.Name})
		if err == nil && info.GetAlive() {
			err = errors.New("a silent node counts as alive")
		}
		return err
	})
}
