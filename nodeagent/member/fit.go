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

const (
	// doubt is by how much a rehearsal may overestimate a pause, mostly because the guests still take
	// processors. A checkpoint is refused only if it would exceed its budget even so.
	doubt = 2

	// smallBytes is a size that is not rehearsed: the samples would mostly measure fixed costs.
	smallBytes = 4 << 20

	// slowestCopy is a speed in bytes per second that every node reaches when it copies memory.
	slowestCopy = 512 << 20
)

// pausedWork is a volume that is copied or stored while its guest is paused.
type pausedWork struct {
	capture.Rehearsal
	guest  *guestCut
	volume *volume
}

// pauseEstimate is what a pause is expected to take.
type pauseEstimate struct {
	time        time.Duration
	bytes       int64
	storedBytes int64 // the part for which there is no room in the agent's memory
}

// refuseLongPauses returns an error if copying would keep a guest paused for longer than its budget. Such a
// checkpoint would stop the guests for the whole budget, and then fail.
func (s *session) refuseLongPauses(ctx context.Context) error {
	work, err := s.pausedWork(ctx)
	if err != nil {
		return err
	}
	pauses := map[*guestCut]pauseEstimate{}
	free := s.node.Budget.Free()
	for _, w := range work {
		pausedWith := w.guest
		if s.options.Cut == round.CutBarrier { // all guests wait for all work
			pausedWith = nil
		}
		pause, fits := pauses[pausedWith], w.Bytes() <= free
		if fits {
			free -= w.Bytes()
		} else {
			pause.storedBytes += w.Bytes()
		}
		took, err := s.rehearse(ctx, w, fits)
		if err != nil {
			return fmt.Errorf("estimate the pause of guest %s: %w", w.guest.Spec.Name, captureFault(err))
		}
		pause.time, pause.bytes = pause.time+took, pause.bytes+w.Bytes()
		if pause.time/doubt > s.budget {
			return s.tooLong(w.guest, pause)
		}
		pauses[pausedWith] = pause
	}
	return nil
}

// pausedWork lists the volumes that are copied, the largest first.
func (s *session) pausedWork(ctx context.Context) (work []pausedWork, err error) {
	for _, g := range s.guests {
		hidden, _ := g.ExcludedMemory.Now()
		for _, v := range g.volumes {
			copier, ok := v.Volume.(*capture.Copier)
			if !ok {
				continue
			}
			r, err := copier.Rehearsal(ctx, hidden)
			if err != nil {
				return nil, fmt.Errorf("estimate the pause of guest %s: %w", g.Spec.Name, err)
			}
			work = append(work, pausedWork{r, g, v})
		}
	}
	slices.SortStableFunc(work, func(a, b pausedWork) int { return cmp.Compare(b.Bytes(), a.Bytes()) })
	return work, nil
}

// rehearse estimates how long work takes. It returns 0 for work that is too small to matter.
func (s *session) rehearse(ctx context.Context, w pausedWork, fits bool) (time.Duration, error) {
	switch {
	case w.Bytes() <= smallBytes, fits && float64(w.Bytes()) <= slowestCopy*doubt*s.budget.Seconds():
		return 0, nil
	case fits:
		return w.Copying(ctx)
	}
	return w.Storing(ctx, func(ctx context.Context, o capture.Object) error {
		_, err := s.writer.PutImage(ctx, o.Source, s.putOptions(w.guest, w.volume, o, repository.PutOptions{}))
		return err
	})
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
