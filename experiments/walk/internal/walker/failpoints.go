package walker

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/failpoint"
)

// The failpoints that steps reach.
var (
	restorePoints = append([]failpoint.Point{
		failpoint.CoordinatorAfterCheck, failpoint.CoordinatorAfterRecord, failpoint.CoordinatorAfterDestroy,
		failpoint.CoordinatorAfterCreate, failpoint.CoordinatorAfterRelease, failpoint.CoordinatorBeforeEnd,
		failpoint.AgentAfterCreate, failpoint.AgentBeforeRelease,
	}, failpoint.LazyPoints()...)
	drainPoints = []failpoint.Point{
		failpoint.AgentBeforeDrainPart, failpoint.AgentAfterDrainPart,
		failpoint.CoordinatorBeforeDrain, failpoint.CoordinatorAfterDrain,
	}
	transientPoints = slices.DeleteFunc(failpoint.Points(), func(p failpoint.Point) bool {
		return slices.Contains(restorePoints, p) || slices.Contains(drainPoints, p)
	})
	roundPoints   = slices.DeleteFunc(slices.Clone(transientPoints), failpoint.Point.NeedsTier)
	plannedPoints = slices.Concat(roundPoints, restorePoints)
)

// failAtPoint makes a daemon fail or die at a point of the first step, or cancels that step there.
func (a *act) failAtPoint() error { return a.strike(a.first.points, "error", "error", "kill", holding) }

// loseLeader kills the coordinator between two of its decisions, so that its successor has to complete the first step.
// By the clock, a kill would rarely hit these moments.
func (a *act) loseLeader() error {
	points := slices.DeleteFunc(slices.Clone(a.first.points), func(p failpoint.Point) bool { return !isLeaders(p) })
	return a.strike(points, "kill")
}

func isLeaders(p failpoint.Point) bool { return strings.HasPrefix(string(p), "coordinator/") }

// holding is the action that keeps a daemon at its point until the first step is cancelled.
const holding = "hold"

// strike arms one of the points with one of the actions. It counts as skipped unless the daemon is seen to reach it.
func (a *act) strike(points []failpoint.Point, actions ...string) error {
	if len(points) == 0 {
		return errSkipped
	}
	point, h := a.pointOf(points)
	held, action := a.newHold(h), a.pick(actions...)
	if action == holding {
		action = held.action()
	}
	armed := fmt.Sprintf("%s=%s@1", point, action)
	a.away(h, armed)
	begun := time.Now()
	if err := h.Arm(armed); err != nil {
		return err
	}
	a.ready()
	reached := false
	for ; !a.isOver(); a.sleep(10 * time.Millisecond) {
		if held.reached() {
			a.interrupt()
			a.sleep(200 * time.Millisecond)
			reached = os.Remove(held.file) == nil
		}
	}
	if err := held.release(); err != nil {
		return err
	}
	if !reached && h.RanAt(begun) && a.failure == nil {
		return errSkipped
	}
	return nil
}

// pointOf chooses a point, and a host whose daemon may reach it.
func (a *act) pointOf(points []failpoint.Point) (failpoint.Point, *rig.Host) {
	point, h := plan.Prefer(a.rand, a.wishes, points...), a.busyNode()
	if isLeaders(point) {
		h = a.rig.Head
	}
	return point, h
}

// hold keeps a daemon at a failpoint.
type hold struct {
	host *rig.Host
	file string // exists meanwhile
}

func (w *walker) newHold(h *rig.Host) hold { return hold{h, w.rig.Path(w.newName("held"))} }

func (h hold) action() string { return "hold(" + h.file + ")" }

func (h hold) at(p failpoint.Point) error { return h.host.Arm(string(p) + "=" + h.action()) }

func (h hold) reached() bool {
	_, err := os.Stat(h.file)
	return err == nil
}

// awaitHold lets the first step begin, and reports whether it comes to the hold.
func (a *act) awaitHold(h hold) bool {
	for a.ready(); !h.reached(); a.sleep(10 * time.Millisecond) {
		if a.isOver() {
			return false
		}
	}
	return true
}

// open ends the hold. A daemon that has only just come to the point fails to create its file, and so goes on.
func (h hold) open() error {
	return errors.Join(os.Symlink(h.file+"/nowhere", h.file+".new"), os.Rename(h.file+".new", h.file))
}

// release also disarms the daemon.
func (h hold) release() error { return errors.Join(h.host.Arm(""), h.open()) }
