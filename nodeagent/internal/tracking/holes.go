package tracking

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
func holeMark(ctx context.Context, machine guest.Machine) (string, error) {
	if m, ok := machine.(vmm.HolePuncher); ok {
		return m.HoleMark(ctx)
	}
	return "", nil
}

// errPunched means that memory has changed without a write.
var errPunched = errors.New("its balloon has removed pages from shared memory")

// unpunched returns errPunched if the guest's memory has got holes since its tracking began.
func (t *Memory) unpunched(ctx context.Context) error {
	now, err := holeMark(ctx, t.machine)
	if err == nil && now != t.holeMark {
		err = errPunched
	}
	return err
}

// Fix implements capture.Volume.
func (t *Memory) Fix(ctx context.Context, patience time.Duration, hid capture.Hidden) (capture.Instant, error) {
	instant, err := t.Tracker.Fix(ctx, patience, hid)
	if err != nil {
		return nil, err
	}
	return trackedInstant{instant, t.unpunched}, nil
}

// trackedInstant is the Instant of a Memory.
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
