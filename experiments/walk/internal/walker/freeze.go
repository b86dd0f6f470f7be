package walker

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
)

// injectFreeze freezes a guest. If nothing disturbs that, it tries another fault or a checkpoint meanwhile. Only a
// checkpoint may let the guest run, and then the fault must say so.
func (a *act) injectFreeze() error {
	g, lasts := a.guest(), 3*a.patience()
	if a.shared {
		lasts = 2 * time.Second
	}
	ticks := false
	a.note(func(t *turn) { ticks = slices.Contains(t.Ticking, a.cluster) })
	id, err := a.injectUnless(g.GetName(), fmt.Sprint("freeze --for ", lasts), func(r *excuse.Refusal) bool {
		return ticks && r.Says(excuse.StatusBusy, "a checkpoint of it is being taken")
	})
	if err != nil || a.shared {
		a.sleep(150 * time.Millisecond)
		return err
	}
	answered := make(chan error, 1)
	asking, stop := context.WithCancel(a.ctx)
	defer stop()
	go func() {
		_, err := guest.Ask(asking, a.rig.Console(g.GetNode(), a.cluster, g.GetName()), 0, 0, lasts)
		answered <- err
	}()
	saves := a.oneIn(2)
	if saves {
		err = a.checkpoint()
	} else {
		_, err = a.injectUnless(g.GetName(), a.pick("pause", "slow --speed 30%")+" --for 2s", func(r *excuse.Refusal) bool {
			return r.Says(excuse.StatusInvalid, "it is frozen")
		})
		if err == nil && !ticks {
			return model.WrongVerdict.Found("guest %s of %s has taken another fault while frozen", g.GetName(), a.cluster)
		}
	}
	if unexcused(err) != nil {
		return err
	}
	a.sleep(200 * time.Millisecond)
	stop()
	ran := <-answered == nil
	f, err := a.injection("clear", id)
	if err := cmp.Or(err, a.readEvents(a.ctx)); err != nil || a.turn.mayFall { // a busy machine may lose a node
		return err
	}
	if spoilt := len(f.Failures) > 0; ran && !spoilt || spoilt && !saves && !ticks {
		return model.WrongVerdict.Found("guest %s of %s was frozen; it has answered: %t; the fault says %+v",
			g.GetName(), a.cluster, ran, f)
	}
	a.saw("freezes", fmt.Sprint("spoilt-", len(f.Failures) > 0))
	return nil
}
