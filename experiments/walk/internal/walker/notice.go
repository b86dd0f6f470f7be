package walker

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/wait"
)

// A busy machine only makes checkpoints slower, so these times need not grow with it.
const (
	noticeTime = 1500 * time.Millisecond // that a node has left
	storeTime  = 3 * noticeTime          // that it takes to store a checkpoint
)

var slowStoring = fmt.Sprintf("%s=delay(%s)", failpoint.AgentAfterPersist, storeTime)

// shortNotice gives a node less time than a checkpoint takes, while an automatic one is nearly complete. Either that or
// a final one must save the work.
func (a *act) shortNotice() error {
	a.cluster = original // branches would share the slow storage
	if err := cmp.Or(a.removeBranches(), a.setPolicy("--every never --transient never")); err != nil {
		return err
	}
	if err := cmp.Or(a.rest(a.ctx, a.rand), a.take()); err != nil {
		return err
	}
	node := a.busyNode()
	h := a.newHold(node)
	err := a.teachSlowness(node)
	if err == nil {
		err = a.interruptAutomatic(h)
	}
	return cmp.Or(h.release(), unexcused(a.setPolicy("--every never")), err)
}

// teachSlowness takes slow checkpoints until Fermata can know that the next one needs more time than the notice gives.
func (a *act) teachSlowness(node *rig.Host) error {
	if err := node.Arm(slowStoring); err != nil {
		return err
	}
	for range 2 { // each counts for a quarter of the estimate
		begun := time.Now()
		if err := a.take(); err != nil {
			return err
		}
		if time.Since(begun) < storeTime { // the binary has no failpoints
			return errSkipped
		}
	}
	for _, other := range a.rig.Nodes { // or a tier could take the checkpoint, which the walk would slow down, too
		if other != node && a.Settings.TierMiB > 0 {
			a.note(func(t *turn) { t.cordoned = append(t.cordoned, other.Name) })
			if err := a.run("node cordon %s", other.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// interruptAutomatic gives the notice shortly before an automatic checkpoint has had its time, and judges the outcome.
func (a *act) interruptAutomatic(h hold) error {
	a.note(func(t *turn) { t.Ticking = append(t.Ticking, a.cluster) })
	begun := time.Now()
	if err := cmp.Or(h.at(failpoint.AgentAfterPersist), a.setPolicy("--every 1s")); err != nil {
		return err
	}
	isHeld := func() (bool, error) { return h.reached() || time.Since(begun) > a.patience(), nil }
	if err := wait.Until(a.ctx, 10*time.Millisecond, isHeld); err != nil || !h.reached() {
		return cmp.Or(err, errSkipped)
	}
	if err := cmp.Or(h.host.Arm(slowStoring), wait.For(a.ctx, storeTime-noticeTime/2)); err != nil {
		return err
	}
	node, noticed := h.host.Name, time.Now()
	line, done := fmt.Sprint(a.leaving(node), " --within ", noticeTime), make(chan error, 1)
	go func() {
		done <- a.clear(command{line: line, excuse: excuse.Busy}, node)
	}()
	isCordoned := func() (bool, error) {
		n, _ := ask(a.ctx, a.walker, api.OperatorClient.GetNode, &api.GetNodeRequest{Name: node}) // or it is asked again
		return n.GetCordon() != "" || len(done) > 0, nil
	}
	err := cmp.Or(wait.Until(a.ctx, 50*time.Millisecond, isCordoned), wait.For(a.ctx, noticeTime/3))
	err = cmp.Or(err, h.open())
	if refused := <-done; err != nil || unexcused(refused) != nil || refused == nil {
		return cmp.Or(err, refused)
	}
	return a.judgeNotice(model.Span{From: begun, To: noticed})
}

// judgeNotice checks that the automatic checkpoint that was begun in a span has succeeded, however late.
func (a *act) judgeNotice(s model.Span) error {
	err := a.await(a.ctx, model.Stuck, func() error {
		ops, err := ask(a.ctx, a.walker, api.OperatorClient.ListOperations, &api.ListOperationsRequest{Last: 1})
		if slices.ContainsFunc(ops.GetOperations(), func(op *api.Operation) bool {
			return op.GetState() == api.OperationState_OPERATION_STATE_RUNNING && op.GetKind() == history.Checkpoint &&
				op.GetBegunUnixNs() < s.To.UnixNano()
		}) {
			return errors.New("the automatic checkpoint does not end")
		}
		return cmp.Or(err, a.list(a.ctx), a.readEvents(a.ctx))
	})
	saved := slices.ContainsFunc(a.turn.Listed, func(c model.Checkpoint) bool {
		return c.Cluster == a.cluster && c.Cut.From.After(s.From) && c.Cut.From.Before(s.To.Add(noticeTime/2))
	})
	if err != nil || saved || a.turn.lostNode() {
		return err
	}
	return model.FailedRescue.Found("cluster %s was not saved, although its automatic checkpoint was nearly complete",
		a.cluster)
}
