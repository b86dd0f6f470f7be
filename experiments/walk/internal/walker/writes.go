package walker

import (
	"fmt"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/guest"
	"fermata/protocol/wait"
)

// loseWrites cuts the power of a guest that writes, and chooses twice what is lost. The disks must not change once it
// has booted, which the guest would notice.
func (a *act) loseWrites() error {
	g := a.guest()
	if !a.Settings.HasDisks() {
		return errSkipped
	}
	if _, err := a.probe(a.ctx, a.clusterNamed(a.cluster), g, a.nextStamp(), guest.WriteDisks); err != nil {
		return errSkipped
	}
	a.expectBoot(g.GetName())
	cut := fmt.Sprint("power-cut --keep-writes --after 500ms --for ", a.patience())
	id, err := a.injectUnless(g.GetName(), cut, func(r *excuse.Refusal) bool { return r.Says(excuse.StatusBusy, "lazy") })
	if err != nil {
		return err
	}
	var f injected
	for f.State = "active"; f.State == "active" && f.Hits == 0; {
		if err := wait.For(a.ctx, 250*time.Millisecond); err != nil {
			return errSkipped
		}
		if f, err = a.injection("list", id); err != nil {
			return err
		}
	}
	for range 2 {
		lost := "none"
		if n := len(f.Unflushed); n > 0 {
			lost = a.pick(fmt.Sprint(1+a.rand.IntN(n)), fmt.Sprint(1+a.rand.IntN(n), "-", n), lost)
			a.saw("power cuts", "with-writes-to-lose")
		}
		if err := a.inject(g.GetName(), "lose-writes --writes "+lost); err != nil {
			return err
		}
	}
	return nil
}
