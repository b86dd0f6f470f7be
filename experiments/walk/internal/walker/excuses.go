package walker

import (
	"errors"
	"slices"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
)

// blame adds a fault to those that disturb the move.
func (a *act) blame(fault string) {
	a.note(func(*turn) { a.steps = append(a.steps, fault) })
}

// others returns the other steps of the move.
func (a *act) others() (steps []string) {
	a.note(func(*turn) { steps = slices.Clone(a.steps) })
	if a.shared {
		return slices.Delete(steps, a.index, a.index+1)
	}
	return nil
}

// isUpset reports whether a disturbance may have kept a command that has succeeded from doing its best.
func (a *act) isUpset() bool {
	return (excuse.Holds | excuse.Foils | excuse.Lingers).Of(a.others()...) ||
		a.mayPass(&excuse.Refusal{Status: excuse.StatusAborted})
}

// allowStandFor gives all guests leave to stand since a step began, if it can hold them. A cut waits for its budget at
// most, and a final round for its lease. After Ctrl-C or an agent's restart, the coordinator is there to end both.
func (w *walker) allowStandFor(step string, begun time.Time) {
	more := w.pauseBudget() + stayLease
	if slices.Contains([]string{"cancel", "kill-agent", "upgrade"}, step) {
		more = 0
	}
	if excuse.Holds.Of(step) {
		w.allowStand(model.Leave{Span: model.Span{From: begun}, Apart: true}, more)
	}
}

// noteStarved notes that guests may wait for storage. With the transport kernel, a busy neighbour then fills the tap,
// which drops frames without a word in the log.
func (w *walker) noteStarved() {
	w.note(func(t *turn) { t.starved, t.Lossy = true, t.Lossy || w.Settings.Queues > 0 && w.Settings.Shape.Busy })
}

// excuseOverflow lets the turn lose frames if a fault has kept guests waiting for storage, and a node says that it has
// given up on one; see "Slow guests" in PROTOCOL.md. It then returns an error, so that the turn ends with a new stamp.
func (w *walker) excuseOverflow() error {
	if overflowed, err := w.rig.Overflowed(); err != nil || !overflowed {
		return err
	}
	if w.log("  a node has dropped frames for a guest that took none"); !w.turn.starved {
		return nil
	}
	w.turn.Lossy = true
	w.saw("guests that waited for storage", "lost-frames")
	return errors.New("a queue has overflowed")
}

func (w *walker) pauseBudget() time.Duration { return w.patience() / 4 }
