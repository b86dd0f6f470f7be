package member

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// refuseLongPauses returns an error if copying would keep a guest paused for longer than its budget. Such a
// checkpoint would stop the guests for the whole budget, and then fail. A further call adds the volumes that
// have been chosen since.
func (s *session) refuseLongPauses(ctx context.Context) error {
	if s.forecast == nil {
		atOnce := s.node.AtOnce
		if s.options.Cut == round.CutBarrier {
			atOnce = len(s.guests)
		}
		s.forecast = newForecast(s.budget, s.node.Budget.Free(), len(s.guests), atOnce)
	}
	work, err := s.pausedWork(ctx)
	if err != nil {
		return err
	}
	for _, w := range work {
		g, pause, err := s.forecast.add(w)
		switch {
		case err != nil:
			return fmt.Errorf("estimate the pause of guest %s: %w", g.Spec.Name, captureFault(err))
		case g != nil:
			return s.tooLong(g, pause)
		}
	}
	return nil
}

// pausedWork lists the volumes that are copied and that the forecast lacks, the largest first.
func (s *session) pausedWork(ctx context.Context) (work []pausedWork, err error) {
	for _, g := range s.guests {
		hidden, _ := g.ExcludedMemory.Now()
		for _, v := range g.volumes {
			copier, ok := v.Volume.(*capture.Copier)
			if !ok || v.forecast {
				continue
			}
			r, err := copier.Rehearsal(ctx, hidden)
			if err != nil {
				return nil, fmt.Errorf("estimate the pause of guest %s: %w", g.Spec.Name, err)
			}
			v.forecast = true
			work = append(work, pausedWork{
				guest: g, bytes: r.Bytes(), onDisk: v.step == stepDisks,
				measure: func(stored bool) (time.Duration, error) { return s.rehearse(ctx, g, v, r, stored) },
			})
		}
	}
	slices.SortStableFunc(work, func(a, b pausedWork) int { return cmp.Compare(b.bytes, a.bytes) })
	return work, nil
}

// rehearse estimates how long it takes to copy or to store a volume once the guests are paused.
func (s *session) rehearse(
	ctx context.Context, g *guestCut, v *volume, r capture.Rehearsal, stored bool,
) (estimate time.Duration, err error) {
	before := s.contention()
	if stored {
		estimate, err = r.Storing(ctx, func(ctx context.Context, o capture.Object) error {
			_, err := g.draft.Rehearse(ctx, v.way, o, g.referring(o, repository.PutOptions{}))
			return err
		})
	} else {
		estimate, err = r.Copying(ctx)
	}
	return s.contention().discount(before, estimate), err
}

// tooLong explains why a checkpoint is refused.
func (s *session) tooLong(g *guestCut, pause pauseEstimate) error {
	work, remedy := fmt.Sprintf("%d MiB are copied", pause.bytes>>20), "raise the pause budget"
	if pause.storedBytes > 0 {
		work = fmt.Sprintf("%d MiB, which do not fit into the agent's capture_mib, are stored", pause.storedBytes>>20)
		remedy += " or capture_mib"
	}
	switch {
	case s.options.Mode == round.ModeStop:
		remedy += ", or use mode auto"
	case g.report.ModeReason != "":
		remedy += ", or make live capture possible: " + g.report.ModeReason
	}
	return fault.WithHint(fault.New(fault.Invalid,
		"guest %s cannot be captured within its pause budget of %s: it would be paused for about %s while %s",
		g.Spec.Name, s.budget, pause.time.Round(s.budget/10), work), remedy)
}
