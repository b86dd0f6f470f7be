package injector

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/vmm"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/qemu/writelog"
)

// write is an api.DiskWrite of a strike's guest.
type write struct {
	Disk   string `json:"disk"`
	Offset uint64 `json:"offset"`
	Bytes  uint64 `json:"bytes"`
}

func beginWatch(ctx context.Context, s *strike) error { return s.hit(beginDisks(ctx, s)) }

func planPowerCut(ctx context.Context, s *strike) error {
	if err := s.planDown(ctx); err != nil {
		return err
	}
	return planDiskFaults(ctx, s)
}

// tear returns what the seed lets survive of the unflushed writes.
func (s *strike) tear() disk.Tear {
	random, way, t := s.rand(), s.Fault.GetTear(), disk.Tear{Keep: s.Fault.GetKeepWrites()}
	toss := func() bool { return random.IntN(2) == 0 }
	if way == injection.TearAny {
		way = []string{injection.TearPrefix, injection.TearWrites, injection.TearSectors}[random.IntN(3)]
	}
	switch {
	case s.Fault.GetTorn() || way == injection.TearSectors:
		t.Survives = toss
	case way != "":
		t.Whole = func(writes int) []bool {
			survives, prefix := make([]bool, writes), random.IntN(max(writes, 1))
			for i := range survives {
				survives[i] = way == injection.TearPrefix && i < prefix || way == injection.TearWrites && toss()
			}
			return survives
		}
	}
	return t
}

// cutPower takes the guest down, and then takes back the writes that it has not flushed.
func cutPower(ctx context.Context, s *strike) error {
	disks, faults, tear := s.Guest.Machine.Disks(), s.diskFaults(), s.tear()
	marks := make([]disk.Mark, len(faults))
	for i, f := range faults {
		var err error
		if marks[i], err = disks.MarkPower(ctx, f.Disk); err != nil {
			return err
		}
	}
	return s.down(ctx, func(ctx context.Context) error {
		s.Hits = 1
		for i, f := range faults {
			damage, err := disks.Cut(ctx, marks[i], tear)
			if err != nil {
				return err
			}
			if s.noteLoss(f.Disk, damage.Loss); damage.Incomplete {
				s.fallShort("unflushed writes to disk " + f.Disk + " may have survived, because QEMU has flushed them " +
					"or their log has ended with another fault")
			}
		}
		if !tear.Keep {
			return nil
		}
		kept, err := s.kept(ctx)
		if s.Unflushed = kept; len(kept) > injection.MaxWrites {
			s.Unflushed = nil
			s.Failure = fmt.Sprintf("it has %d unflushed writes, and at most %d can be kept", len(kept), injection.MaxWrites)
		}
		return err
	})
}

func (s *strike) noteLoss(disk string, loss writelog.Loss) {
	s.LostWrites += uint64(loss.Writes)
	s.Details = append(s.Details, fmt.Sprintf("disk %s: %d of %d unflushed writes lost (%d bytes)",
		disk, loss.Writes, loss.Unflushed, loss.Bytes))
}

// kept returns the unflushed writes of a power cut that has kept them, in the order of their numbers.
func (s *strike) kept(ctx context.Context) (all []write, _ error) {
	for _, f := range s.diskFaults() {
		writes, err := s.Guest.Machine.Disks().Kept(ctx, f.Disk)
		if errors.Is(err, vmm.ErrUnsupported) {
			return nil, fault.New(fault.Invalid, `it is not down after a power cut with "keep-writes"`)
		}
		if err != nil {
			return nil, err
		}
		for _, w := range writes {
			all = append(all, write{Disk: f.Disk, Offset: uint64(w.Off), Bytes: uint64(w.Len)})
		}
	}
	return all, nil
}

// survivors says for each disk which of its kept writes a lose-writes spares.
func (s *strike) survivors(ctx context.Context) (map[string][]bool, error) {
	if len(s.diskFaults()) == 0 {
		return nil, fault.New(fault.Invalid, "it has no disk that it can write to")
	}
	kept, err := s.kept(ctx)
	if err != nil {
		return nil, err
	}
	lost, _ := injection.ParseWrites(s.Fault.GetWrites()) // the fault is valid
	if len(lost) > 0 && slices.Max(lost) > len(kept) {
		return nil, fault.New(fault.Invalid, "it has no write %d; the power cut has kept %d", slices.Max(lost), len(kept))
	}
	survives := map[string][]bool{}
	for i, w := range kept {
		survives[w.Disk] = append(survives[w.Disk], !slices.Contains(lost, i+1))
	}
	return survives, nil
}

func planLoss(ctx context.Context, s *strike) error {
	_, err := s.survivors(ctx)
	return err
}

// beginLoss needs no Undo, because that of the power cut covers it.
func beginLoss(ctx context.Context, s *strike) error {
	survives, err := s.survivors(ctx) // the power cut may have ended since the plan
	if err != nil {
		return err
	}
	s.Hits = 1
	for _, f := range s.diskFaults() {
		loss, err := s.Guest.Machine.Disks().Recut(ctx, f.Disk, survives[f.Disk])
		if err != nil {
			return err
		}
		s.noteLoss(f.Disk, loss)
	}
	return nil
}

func restorePower(ctx context.Context, s *strike) error {
	if err := repairDisks(ctx, s); err != nil {
		return err
	}
	return endDeafness(ctx, s)
}
