package injector

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/internal/plural"
	"fermata/nodeagent/sentry"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/disk"
)

// diskKinds are the kinds of faults that need the guest's disks.
var diskKinds = map[string]guestKind{
	injection.DiskError: {plan: planDisks, begin: beginDisks, count: countDisks, end: repairDisks},
	injection.DiskStall: {plan: planDisks, begin: beginDisks, count: countDisks, end: repairDisks},
	injection.DiskSlow:  {plan: planDisks, begin: beginDisks, count: countDisks, end: repairDisks},
	injection.PowerCut:  {plan: planPowerCut, begin: beginDisks, later: cutPower, end: restorePower},

	injection.DiskWatch:  {plan: planDiskFaults, begin: beginWatch, end: repairDisks},
	injection.LoseWrites: {plan: planLoss, begin: beginLoss},
}

// diskEffects says what each of these kinds does to a disk, and which part of the disk it claims for that.
var diskEffects = map[string]struct {
	effect disk.Effect
	claim  string
}{
	injection.DiskError: {disk.Fail, "errors"},
	injection.DiskStall: {disk.Stall, "speed"},
	injection.DiskSlow:  {disk.Slow, "speed"},
	injection.PowerCut:  {disk.Watch, "power"},
	injection.DiskWatch: {disk.Record, "record"},
}

// diskCount is what a strike has counted at one disk. Its State maps the names of the disks to these.
type diskCount struct {
	Since uint64 `json:"since"` // see disk.Disks.BeginFault
	Hits  uint64 `json:"hits"`
}

// diskFaults returns the strike's fault for each disk that it selects.
func (s *strike) diskFaults() (faults []disk.Fault) {
	f := s.Fault
	for _, d := range s.Guest.Machine.State().Config.Disks {
		if d.Name == f.GetDisk() || f.GetDisk() == "" && !d.ReadOnly {
			faults = append(faults, disk.Fault{
				Disk: d.Name, Effect: diskEffects[f.GetKind()].effect, IO: disk.IO(f.GetIo()),
				BytesPerSecond: f.GetBytesPerSecond(), IOPS: f.GetIops(),
				Sample: disk.Sample{
					Skip: f.GetSkip(), Count: f.GetCount(), Probability: f.GetProbability(), Seed: s.rand().Uint64(),
				},
			})
		}
	}
	return faults
}

func planDisks(ctx context.Context, s *strike) error {
	switch name := s.Fault.GetDisk(); {
	case len(s.diskFaults()) > 0:
		return planDiskFaults(ctx, s)
	case name != "":
		return fault.New(fault.NotFound, "it has no disk %q", name)
	default:
		return fault.New(fault.Invalid, "it has no disk that it can write to")
	}
}

func planDiskFaults(ctx context.Context, s *strike) error {
	faults := s.diskFaults()
	if len(faults) == 0 {
		return nil
	}
	if s.Guest.Machine.State().Config.Save == qemu.SaveMigrate { // a migration needs disks that can be flushed
		return s.unsavable("during the fault")
	}
	for _, f := range faults {
		s.Claims = append(s.Claims, fmt.Sprintf("%s of disk %s", diskEffects[s.Fault.GetKind()].claim, f.Disk))
	}
	if err := s.entry.ledger.refuseClaimed(s); err != nil { // it names the other fault, which QEMU cannot
		return err
	}
	for _, f := range faults {
		undo, err := s.Guest.Machine.Disks().PlanFault(ctx, f)
		if err != nil {
			return err
		}
		for _, call := range undo.Calls {
			s.Undo.Commands = append(s.Undo.Commands, sentry.Do(call.Name, call.Arguments))
		}
		s.Undo.Files = append(s.Undo.Files, undo.Files...)
	}
	return nil
}

func beginDisks(ctx context.Context, s *strike) (err error) {
	counts := map[string]diskCount{}
	for _, f := range s.diskFaults() {
		since, err := s.Guest.Machine.Disks().BeginFault(ctx, f)
		if err != nil {
			return err
		}
		counts[f.Disk] = diskCount{Since: since}
	}
	s.State, err = json.Marshal(counts)
	return err
}

// countDisks keeps the last count of a disk whose fault a sentry has undone.
func countDisks(ctx context.Context, s *strike) (err error) {
	if s.State == nil { // it has not begun
		return nil
	}
	counts := map[string]diskCount{}
	if err := json.Unmarshal(s.State, &counts); err != nil {
		return err
	}
	var sum uint64
	for _, f := range s.diskFaults() {
		c := counts[f.Disk]
		hits, active, err := s.Guest.Machine.Disks().CountFault(ctx, f, c.Since)
		if err != nil {
			return err
		}
		if active {
			c.Hits = hits
		}
		if err := s.noteEscapes(ctx, f, c.Since); err != nil {
			return err
		}
		counts[f.Disk], sum = c, sum+c.Hits
	}
	s.Hits = sum
	s.State, err = json.Marshal(counts)
	return err
}

// noteEscapes reports the requests that have got past a stall. If only other faults have let them pass, it has not
// fallen short: they are meant to be combined with it.
func (s *strike) noteEscapes(ctx context.Context, f disk.Fault, since uint64) error {
	requests, saved, err := s.Guest.Machine.Disks().Escaped(ctx, f, since)
	if err != nil || requests == 0 {
		return err
	}
	subject := "disk " + f.Disk + " has completed "
	s.Details = slices.DeleteFunc(s.Details, func(d string) bool { return strings.HasPrefix(d, subject) })
	s.Details = append(s.Details, subject+plural.Count(int(requests), "request")+" during the stall")
	if saved {
		s.fallShort("a checkpoint has let stalled requests pass")
	}
	return nil
}

// repairDisks ends the strike at its disks, and takes them out of its Undo. That is coarser, and would also end a watch
// that other faults share.
func repairDisks(ctx context.Context, s *strike) error {
	var errs []error
	for _, f := range s.diskFaults() {
		errs = append(errs, s.Guest.Machine.Disks().EndFault(ctx, f))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	s.Undo.Files = nil
	s.Undo.Commands = slices.DeleteFunc(s.Undo.Commands, func(c sentry.Command) bool {
		return strings.HasPrefix(c.Name, "block") // as do all commands of QEMU's block layer that disk.Undo has
	})
	return nil
}
