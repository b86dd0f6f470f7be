package injector

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/nodeagent/sentry"
	"fermata/protocol/fault"
)

// The monitor of a frozen guest answers only while the guest runs, so whoever needs it spoils the freeze. The sentry
// then removes a file, the seal. That outlives the agent, and works on a full disk.
const thawed = "a checkpoint, another fault or a new agent has let it run meanwhile"

func (s *strike) sealPath() string { return filepath.Join(s.Guest.Dir, s.Tag+".seal") }

func planFreeze(ctx context.Context, s *strike) error {
	if sentry.Thawed(s.Guest.Dir) {
		return fault.New(fault.Busy, "a checkpoint of it is being taken")
	}
	s.Claims, s.Speed = []string{"speed"}, sentry.Standstill
	return s.claimRunState(ctx)
}

func beginFreeze(ctx context.Context, s *strike) error {
	if err := os.WriteFile(s.sealPath(), nil, 0o600); err != nil {
		return err
	}
	s.Seal = s.sealPath()
	return beginSlow(ctx, s)
}

func countFreeze(_ context.Context, s *strike) error {
	if s.Seal == "" {
		return nil
	}
	if _, err := os.Stat(s.Seal); err != nil {
		s.fallShort(thawed)
	}
	return nil
}

// endFreeze follows the last countFreeze.
func endFreeze(ctx context.Context, s *strike) error {
	s.Seal = ""
	if err := s.entry.storeStrike(s); err != nil { // the next agent would take the freeze for spoilt
		s.entry.log.Warn("cannot record the end of a fault", "guest", s.Name, "error", err)
	}
	if err := os.Remove(s.sealPath()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return endCushion(ctx, s)
}
