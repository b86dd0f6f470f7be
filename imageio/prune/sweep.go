package prune

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
)

// SweepReport is what a sweep did.
type SweepReport struct {
	Packs      int    // finalised packs removed
	FreedBytes uint64 // length of everything that was removed from the store
	Unfinished int    // packs removed that were never finalised
	Rescued    int    // packs that were condemned and given back
	// InFlight lists the rounds without an outcome, restarts included, for which packs were
	// kept. If nobody will finish such a round, end it with Abort.
	InFlight []Round
	// Unknown names the packs that were kept because their rounds cannot be determined.
	Unknown []string
	// Bare says that tombstones are still waiting for room. Until a later sweep has completed
	// them, those of older releases stop.
	Bare bool
}

// Round names a round in flight.
type Round struct {
	Cluster string
	Epoch   uint64
	// Copied says that it is a copy or an import, which no coordinator drives. An
	// interrupted one resumes when it is run again.
	Copied bool
}

// Sweep removes the packs that no manifest needs, and the files that killed writers have
// left behind. It keeps the packs that rounds without an outcome have made or claimed. It
// may be killed at any step, and it may run beside writers, commits, restarts and other
// sweeps.
//
// On error: it has removed nothing that is needed. If an outcome or a claim cannot be read,
// Sweep removes no pack at all, because that record may need any of them. Delete or abort
// the epoch, or restore the record from a backup.
func Sweep(ctx context.Context, r *repository.Repository) (SweepReport, error) {
	return SweepBeside(ctx, r, nil)
}

// Rounds returns a function that waits until the rounds have ended that are in flight now, or nil if there are
// none.
type Rounds func() (await func(context.Context) error)

// SweepBeside is like Sweep, for a caller that knows the rounds in flight. It makes none of them fail: before it
// removes the packs that it has condemned, it waits for the rounds that may have begun to rely on them. Those take
// back the packs that they need. rounds may be nil.
func SweepBeside(ctx context.Context, r *repository.Repository, rounds Rounds) (SweepReport, error) {
	withdrawal, err := r.Packs.Withdraw()
	if err != nil {
		return SweepReport{}, fmt.Errorf("sweep: %w", err)
	}
	s := &sweep{r: r, rounds: rounds, withdrawal: withdrawal, inFlight: map[manifest.Round]bool{}}
	if err := s.run(ctx); err != nil {
		return s.report, fmt.Errorf("sweep: %w", err)
	}
	return s.report, nil
}

// Settle is like Sweep, but removes no whole pack. It gives all condemned ones their names back.
func Settle(ctx context.Context, r *repository.Repository) error {
	withdrawal, err := r.Packs.Withdraw()
	if err != nil {
		return fmt.Errorf("settle: %w", err)
	}
	return (&sweep{r: r, keeps: true, withdrawal: withdrawal, inFlight: map[manifest.Round]bool{}}).run(ctx)
}

// sweep is one run of Sweep. R3 depends on the order of its steps; see FORMAT.md.
type sweep struct {
	r          *repository.Repository
	rounds     Rounds // or nil
	view       *catalog.View
	withdrawal *packstore.Withdrawal
	condemned  []condemnedPack
	inFlight   map[manifest.Round]bool
	report     SweepReport

	files []packstore.File // as they were before the first look
	lacks *bool            // see lacksPack; nil: unknown
	keeps bool             // it removes no pack; see Settle

	lookTook time.Duration // by the latest look
	since    time.Time     // when the first pack was condemned after it; zero: none was
}

// condemnedFor is how long a slow sweep goes on before it looks whether it has condemned packs that a checkpoint needs
// by now. Until it gives those back, rounds store their pages again.
const condemnedFor = 10 * time.Second

type condemnedPack struct {
	id   pack.ID
	size int64
	keep bool // whatever the looks show
}

func (s *sweep) run(ctx context.Context) error {
	files, err := s.r.Packs.List(ctx)
	if err != nil {
		return err
	}
	s.files = files
	if err := s.look(ctx); err != nil {
		return err
	}
	if err := s.condemn(ctx, files); err != nil {
		return errors.Join(err, s.giveBack())
	}
	var await func(context.Context) error
	if s.rounds != nil && len(s.condemned) > 0 {
		await = s.rounds() // before the second look, so that a look follows the end of each of these rounds
	}
	// The second look makes condemning safe: it shows every round that relied on a pack
	// before that was condemned, and later rounds find the pack missing.
	if err := s.look(ctx); err != nil {
		return errors.Join(err, s.giveBack())
	}
	if err := s.outwait(ctx, await); err != nil {
		return errors.Join(err, s.giveBack())
	}
	if err := s.execute(ctx); err != nil {
		return err
	}
	if err := s.finishMoves(files); err != nil {
		return err
	}
	s.removeStale(files)
	for _, e := range s.view.Claimers() {
		s.noteInFlight(e)
	}
	if err := errors.Join(s.r.RemoveStale(s.view), s.withdrawal.Sync()); err != nil {
		return err
	}
	complete, err := s.r.CompleteTombstones(ctx, s.view)
	s.report.Bare = !complete
	return err
}

// condemn takes the packs that nothing needs out of use, so that no further round can rely
// on them.
func (s *sweep) condemn(ctx context.Context, files []packstore.File) error {
	for _, f := range files {
		if err := ctx.Err(); err != nil {
			return err
		}
		if f.State != packstore.Final && f.State != packstore.Condemned {
			continue
		}
		if !s.since.IsZero() && time.Since(s.since) > max(condemnedFor, 4*s.lookTook) {
			if err := s.look(ctx); err != nil {
				return err
			}
		}
		// Take over every pack that another sweep has condemned: that sweep may be dead,
		// and the pack may be needed.
		if f.State == packstore.Final {
			condemn, err := s.isGarbage(f)
			if err != nil {
				return err
			}
			if !condemn {
				continue
			}
		}
		size, err := s.r.Packs.SizeOf(f)
		if errors.Is(err, fs.ErrNotExist) {
			continue // another sweep has it
		}
		if err != nil {
			return err
		}
		keep := s.keeps || f.State == packstore.Condemned && s.mayBeLastCopy(f)
		taken, err := s.withdrawal.Condemn(f)
		if catalog.IsFull(err) {
			continue // its directory cannot grow for the longer name; the others make room for the next sweep
		}
		if err != nil {
			return err
		}
		if taken {
			s.condemned = append(s.condemned, condemnedPack{id: f.ID, size: size, keep: keep})
			s.since = cmp.Or(s.since, time.Now())
		}
	}
	return s.withdrawal.Sync()
}

// look brings the view up to date. It gives back the condemned packs that are needed, because rounds that begin
// meanwhile do not see those.
func (s *sweep) look(ctx context.Context) error {
	begun := time.Now()
	view, err := s.r.Look(ctx, s.view, nil)
	if err != nil {
		return err
	}
	s.view, s.lookTook, s.since = view, time.Since(begun), time.Time{}
	var errs []error
	s.condemned = slices.DeleteFunc(s.condemned, func(c condemnedPack) bool {
		needed := c.keep || s.view.Needs(c.id)
		if needed {
			errs = append(errs, s.rescue(c))
		}
		return needed
	})
	return errors.Join(errs...)
}

// outwait calls await, unless it is nil, and then looks again.
func (s *sweep) outwait(ctx context.Context, await func(context.Context) error) error {
	if await == nil {
		return nil
	}
	if err := await(ctx); err != nil {
		return err
	}
	return s.look(ctx)
}

// isGarbage reports whether the first look shows that nothing needs a pack.
func (s *sweep) isGarbage(f packstore.File) (bool, error) {
	if s.keeps || s.view.Needs(f.ID) {
		return false, nil
	}
	e, err := s.r.Packs.RoundOf(f)
	switch {
	case err == nil:
	case errors.Is(err, fs.ErrNotExist):
		return false, nil // another sweep has it
	case errors.Is(err, damage.ErrCorrupt), errors.Is(err, frame.ErrNewerFormat):
		s.report.Unknown = append(s.report.Unknown, pack.Name(f.ID))
		return false, nil
	default:
		return false, err
	}
	if s.view.Outcome(e) == catalog.OutcomeNone {
		s.noteInFlight(e)
		return false, nil
	}
	return !s.mayBeLastCopy(f), nil
}

// execute removes the packs that are still condemned after the last look.
func (s *sweep) execute(ctx context.Context) error {
	begun := time.Now()
	var gone []pack.ID
	var errs []error
	for _, c := range s.condemned {
		if ctx.Err() != nil && time.Since(begun) > time.Second { // the next sweep takes the rest over
			errs = append(errs, ctx.Err())
			break
		}
		removed, err := s.withdrawal.Remove(c.id)
		if err != nil {
			errs = append(errs, err)
		}
		if removed { // else another sweep has taken it over
			s.report.Packs++
			s.report.FreedBytes += uint64(c.size)
			gone = append(gone, c.id)
		}
	}
	s.r.Forget(gone)
	return errors.Join(errs...)
}

// rescue gives a condemned pack back.
func (s *sweep) rescue(c condemnedPack) error {
	back, err := s.withdrawal.GiveBack(c.id)
	if back { // else another sweep has taken it over
		s.report.Rescued++
	}
	return err
}

// giveBack undoes condemn when the sweep cannot continue.
func (s *sweep) giveBack() error {
	var errs []error
	for _, c := range s.condemned {
		errs = append(errs, s.rescue(c))
	}
	s.condemned = nil
	return errors.Join(append(errs, s.withdrawal.Sync())...)
}

// finishMoves completes the moves that killed compactions have begun.
func (s *sweep) finishMoves(files []packstore.File) error {
	var errs []error
	for _, f := range files {
		if f.State != packstore.Moved || !s.view.Needs(f.ID) {
			continue
		}
		freed, err := s.r.Packs.SettleMove(f.ID, f.To)
		s.report.FreedBytes += uint64(freed)
		if !catalog.IsFull(err) { // the old bytes stay until there is room for an empty file
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// removeStale removes leftovers from the store: unfinished packs of rounds that have an
// outcome, damage marks of packs that are gone, and records of moves that nobody needs. The
// next sweep tries again to remove those that remain.
func (s *sweep) removeStale(files []packstore.File) {
	present := map[pack.ID]bool{}
	for _, f := range files {
		if f.State == packstore.Final || f.State == packstore.Condemned {
			present[f.ID] = true
		}
	}
	for _, f := range files {
		switch {
		case f.State == packstore.Unfinished && s.view.Outcome(f.Round) != catalog.OutcomeNone:
			if s.remove(f) {
				s.report.Unfinished++
			}
		case f.State == packstore.Unfinished:
			s.noteInFlight(f.Round)
		case f.State == packstore.Damaged && !present[f.ID]:
			s.remove(f)
		case f.State == packstore.Empty, f.State == packstore.Moved && !s.view.Needs(f.ID) && !s.mayBeLastCopy(f):
			s.remove(f)
		}
	}
}

// remove removes a leftover. Unfinished packs, and packs that have moved, may still hold bytes.
func (s *sweep) remove(f packstore.File) bool {
	size, err := s.r.Packs.SizeOf(f)
	if err != nil {
		return false
	}
	removed, err := s.withdrawal.RemoveFile(f)
	if err != nil || !removed {
		return false
	}
	s.report.FreedBytes += uint64(size)
	return true
}

func (s *sweep) noteInFlight(e manifest.Round) {
	if !s.inFlight[e] {
		s.inFlight[e] = true
		s.report.InFlight = append(s.report.InFlight, Round{Cluster: e.Cluster, Epoch: e.Epoch, Copied: s.view.Copied(e)})
	}
}
