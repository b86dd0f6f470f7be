package walker

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/failpoint"
	"fermata/protocol/wait"
)

// overdue lets the storage of a node hang beyond the deadline of a final checkpoint. The guests must run again while it
// still hangs, and then must not be stopped, because the checkpoint lacks their newest work.
func (a *act) overdue() error {
	return a.visit(a.newVisitor(visitorPrefix), func(v *act) error {
		c, err := v.current()
		if err != nil {
			return err
		}
		h := v.newHold(v.nodeNamed(c.GetGuests()[0].GetNode()))
		if err := cmp.Or(v.take(), h.at(failpoint.AgentBeforePersist)); err != nil {
			return cmp.Or(h.release(), err)
		}
		line, done := fmt.Sprint("checkpoint ", v.cluster, " --then stop --finish-by ", v.lease()), make(chan error, 1)
		v.allowStand(model.Leave{Span: model.Span{From: time.Now()}, Cluster: v.cluster}, v.lease())
		go func() {
			_, err := v.callOnce(command{line: line})
			done <- err
		}()
		err = wait.Until(v.ctx, 10*time.Millisecond, func() (bool, error) { return h.reached() || len(done) > 0, nil })
		if !h.reached() { // the machine is too slow for the deadline, or the binary has no failpoints
			return cmp.Or(h.release(), err)
		}
		if err := cmp.Or(v.question(), h.release()); err != nil {
			return err
		}
		err = <-done
		r, refused := errors.AsType[*excuse.Refusal](err)
		if !refused || !excuse.Exits(excuse.StatusAborted, excuse.StatusDeadline)(r) {
			return model.FailedStep.Found("fermata %s has missed its deadline, but its result is %v", line, err)
		}
		v.saw("checkpoints taken", "overdue")
		return v.question()
	})
}
