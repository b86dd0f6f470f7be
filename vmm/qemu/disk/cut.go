package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"

	"fermata/imageio/extent"
	"fermata/vmm"
	"fermata/vmm/qemu/writelog"
	"fermata/vmm/qmp"
)

// Mark names a watched disk whose power is about to fail.
type Mark struct {
	disk    string
	flushes uint64 // that the guest has completed
}

// MarkPower prepares CutPower. Stop the guest afterwards, within AroundStop.
func (d *Disks) MarkPower(ctx context.Context, disk string) (m Mark, err error) {
	m.disk = disk
	err = d.withRack(ctx, disk, func(r *rack) (err error) {
		m.flushes, err = r.markCut(ctx)
		return err
	})
	return m, err
}

// markCut notes the present mark, and returns the number of the guest's flushes.
func (r *rack) markCut(ctx context.Context) (flushes uint64, _ error) {
	if !r.watched() {
		return 0, errors.New("its writes are not watched")
	}
	m, err := r.count(ctx)
	if err != nil {
		return 0, err
	}
	return m.Flushes, r.note(m)
}

// Damage is what Cut has done.
type Damage struct {
	writelog.Loss
	// Incomplete says that older writes may have survived although the guest has not flushed them. QEMU has flushed
	// them unnoticed, or their log was dropped.
	Incomplete bool
}

// Tear says what survives of the unflushed writes. The zero Tear loses them all.
type Tear struct {
	Survives func() bool             // decides about each sector
	Whole    func(writes int) []bool // or about whole writes, oldest first
	Keep     bool                    // Recut can decide again, until EndFault
}

// CutPower is Cut with a function that decides about each sector, or nil.
func (d *Disks) CutPower(ctx context.Context, m Mark, survives func() bool) (writelog.Loss, error) {
	damage, err := d.Cut(ctx, m, Tear{Survives: survives})
	return damage.Loss, err
}

// Cut takes back the writes that the guest has not flushed, as far as they were watched, and ends the watch. Snapshots
// and their records see the changes like the guest's own.
//
// Preconditions: the guest was stopped after MarkPower, and stays so.
// On error: the disk has lost some of those sectors, or none. The guest must not run before EndFault or the Undo.
func (d *Disks) Cut(ctx context.Context, m Mark, t Tear) (damage Damage, err error) {
	err = d.withRack(ctx, m.disk, func(r *rack) error {
		flushes, err := r.markCut(ctx)
		if err != nil {
			return err
		}
		marks, err := r.marks()
		if err != nil {
			return err
		}
		return r.withLog("", func(log *writelog.Log, before *os.File) (err error) {
			flushed, sure := lastFlush(marks, log.Flushes())
			cut := writelog.Cut{Flushed: flushed, Survives: t.Survives, Before: before}
			var whole []bool
			if t.Whole != nil {
				whole = t.Whole(len(log.Unflushed(cut.Flushed)))
			}
			if t.Keep {
				if err := r.keep(cut.Flushed); err != nil {
					return err
				}
			}
			// If the guest has completed a flush while the power was failing, the doubt concerns only what it has
			// written in those moments. The cut has still lost all that was at risk when it began. But who keeps the
			// writes needs all of them.
			damage.Incomplete = !sure && (flushes == m.flushes || t.Keep)
			damage.Loss, err = r.rewrite(ctx, log, cut, whole)
			return err
		})
	})
	return damage, err
}

// Tear.Keep gives the files of the watch second names with this end, and adds a file with writelog.Cut.Flushed.
const kept, flushedFile = "-kept", "-flushed"

func (r *rack) keptFiles() []string {
	return []string{r.path(flushedFile), r.path(logFile + kept), r.path(beforeFile + kept)}
}

func (r *rack) keep(flushed uint64) error {
	for _, part := range []string{logFile, beforeFile} {
		if err := os.Link(r.path(part), r.path(part+kept)); err != nil {
			return err
		}
	}
	return os.WriteFile(r.path(flushedFile), strconv.AppendUint(nil, flushed, 10), 0o600)
}

// withKept calls use with what Tear.Keep has kept. The Cut loses all.
func (r *rack) withKept(use func(*writelog.Log, writelog.Cut) error) error {
	text, err := os.ReadFile(r.path(flushedFile))
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w: no power cut has kept its writes", vmm.ErrUnsupported)
	}
	flushed, parseErr := strconv.ParseUint(string(text), 10, 64)
	if err := errors.Join(err, parseErr); err != nil {
		return err
	}
	return r.withLog(kept, func(log *writelog.Log, before *os.File) error {
		return use(log, writelog.Cut{Flushed: flushed, Before: before})
	})
}

// Kept returns the unflushed writes that Tear.Keep has kept, oldest first. Without such a cut, the error wraps
// vmm.ErrUnsupported.
func (d *Disks) Kept(ctx context.Context, disk string) (writes []extent.Extent, err error) {
	err = d.withRack(ctx, disk, func(r *rack) error {
		return r.withKept(func(log *writelog.Log, cut writelog.Cut) error {
			writes = log.Unflushed(cut.Flushed)
			return nil
		})
	})
	return writes, err
}

// Recut gives a disk the content that it would have if just these of the Kept writes had survived.
//
// Preconditions: the guest has not run since Cut.
// On error: as for Cut. Recut may be called again.
func (d *Disks) Recut(ctx context.Context, disk string, survives []bool) (loss writelog.Loss, err error) {
	err = d.withRack(ctx, disk, func(r *rack) error {
		return r.withKept(func(log *writelog.Log, cut writelog.Cut) (err error) {
			if n := len(log.Unflushed(cut.Flushed)); n != len(survives) {
				return fmt.Errorf("it has %d unflushed writes, not %d", n, len(survives))
			}
			if err := errors.Join(r.endWatching(ctx), r.sweep(ctx)); err != nil {
				return err
			}
			if err := r.mount(ctx); err != nil {
				return err
			}
			loss, err = r.rewrite(ctx, log, cut, survives)
			return err
		})
	})
	return loss, err
}

// withLog opens the files of the watch whose names end with suffix.
func (r *rack) withLog(suffix string, use func(log *writelog.Log, before *os.File) error) (err error) {
	before, err := os.Open(r.path(beforeFile + suffix))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, before.Close()) }()
	file, err := os.Open(r.path(logFile + suffix))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	log, err := writelog.Read(file, info.Size(), r.block.Inserted.Image.Size)
	if err != nil {
		return err
	}
	return use(log, before)
}

// rewrite carries out a cut on a disk that has its relays, and leaves it without a watch.
func (r *rack) rewrite(
	ctx context.Context, log *writelog.Log, cut writelog.Cut, whole []bool,
) (loss writelog.Loss, err error) {
	if err := r.disks.listen(ctx); err != nil {
		return loss, err
	}
	export := readOnlyExport(r.id+floor, r.id+floor)
	export["writable"] = true
	err = r.do(ctx, // a device lets nobody else write to its nodes
		addNode(&options{Driver: "null-co", Name: r.id + standIn, Size: r.block.Inserted.Image.Size}),
		switchRelay(r.id+middle, r.id+standIn),
		&qmp.Call{Name: "block-export-add", Arguments: export})
	if err != nil {
		return loss, err
	}
	disk, err := r.disks.dial(ctx, r.id+floor, "")
	if err != nil {
		return loss, err
	}
	loss, err = log.ReplayWhole(cut, whole, func(p []byte, off int64) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return disk.WriteAt(ctx, p, off)
	})
	if err := errors.Join(err, disk.Close()); err != nil {
		return loss, err
	}
	if err := r.read(ctx); err != nil {
		return loss, err
	}
	if r.wantsWatch() {
		err = os.WriteFile(r.path(downFile), nil, 0o600)
	}
	return loss, errors.Join(err, r.endWatching(ctx), r.sweep(ctx))
}
