package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/vmm"
)

// holeMark returns a text that changes whenever the machine punches holes into its memory files.
func holeMark(ctx context.Context, g *guest.Guest) (string, error) {
	if m, ok := g.Machine.(vmm.HolePuncher); ok {
		return m.HoleMark(ctx)
	}
	return "", nil
}

// errPunched means that memory has changed without a write.
var errPunched = errors.New("its balloon has removed pages from shared memory")

// unpunched returns errPunched if the guest's memory has got holes since its tracking began.
func (t *tracking) unpunched(ctx context.Context, g *guest.Guest) error {
	now, err := holeMark(ctx, g)
	if err == nil && now != t.holeMark {
		err = errPunched
	}
	return err
}

// trackedMemory is the Volume of a guest's memory that is captured live.
type trackedMemory struct {
	*capture.Tracker
	unpunched func(context.Context) error
}

// volume returns the Volume of the guest's memory.
func (t *tracking) volume(g *guest.Guest) capture.Volume {
	return trackedMemory{t.tracker, func(ctx context.Context) error { return t.unpunched(ctx, g) }}
}

// Fix implements capture.Volume.
func (m trackedMemory) Fix(ctx context.Context, patience time.Duration, hid capture.Hidden) (capture.Instant, error) {
	instant, err := m.Tracker.Fix(ctx, patience, hid)
	if err != nil {
		return nil, err
	}
	return trackedInstant{instant, m.unpunched}, nil
}

// trackedInstant is the Instant of a trackedMemory.
type trackedInstant struct {
	capture.Instant
	unpunched func(context.Context) error
}

// Whole implements capture.Instant. A page that the guest used at the cut may have been read as a hole.
func (i trackedInstant) Whole(ctx context.Context) error {
	if err := i.Instant.Whole(ctx); err != nil {
		return err
	}
	err := i.unpunched(ctx)
	if errors.Is(err, errPunched) {
		return fmt.Errorf("%w: %w", capture.ErrExposed, err)
	}
	return err
}
