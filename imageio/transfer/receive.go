package transfer

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/sentinel"
	"fermata/imageio/tree"
)

// destination is the repository that receives a checkpoint.
type destination struct {
	r      *repository.Repository
	verify bool // read all of a checkpoint that is there, even if no damage is known
}

var errInterfered = sentinel.New("busy", "another copy of the checkpoint ran at the same time; run the command again")

// filler puts all objects of a checkpoint into a Writer.
type filler func(*repository.Writer) error

// receive makes sure that the destination has the checkpoint m, intact. It calls fill unless it has.
func (d destination) receive(ctx context.Context, m *manifest.Manifest, fill filler) (CopyReport, error) {
	e := m.Round()
	rec, err := d.r.SettledOutcome(e)
	switch {
	case errors.Is(err, damage.ErrCorrupt), err == nil && rec.Outcome == catalog.OutcomeDeleted:
		return d.replace(ctx, m, fill)
	case err != nil:
		return CopyReport{}, err
	case rec.Outcome == catalog.OutcomeNone:
		return d.add(ctx, m, fill)
	case !sameCheckpoint(rec, m):
		return CopyReport{Present: true}, errOtherRound(e, rec.Outcome)
	}
	switch damaged, err := d.isDamaged(ctx, rec.Manifest); {
	case err != nil:
		return CopyReport{}, err
	case damaged:
		return d.replace(ctx, m, fill)
	}
	return CopyReport{Present: true}, d.dropStage(ctx, e) // of a replacement that was killed at its end
}

func errOtherRound(e manifest.Round, outcome catalog.Outcome) error {
	decided := &catalog.DecidedError{Cluster: e.Cluster, Epoch: e.Epoch, Outcome: outcome}
	return fmt.Errorf("another round has this ID; use another repository: %w", decided)
}

// refuseOther returns the error of receive if another round has the ID of m. It leaves all other errors to receive.
func (d destination) refuseOther(m *manifest.Manifest) error {
	rec, err := d.r.SettledOutcome(m.Round())
	if err != nil || rec.Outcome == catalog.OutcomeNone || rec.Outcome == catalog.OutcomeDeleted ||
		sameCheckpoint(rec, m) {
		return nil
	}
	return errOtherRound(m.Round(), rec.Outcome)
}

// isDamaged reports whether a checkpoint of the destination is damaged. A verification decides that, so the damage
// is also recorded for other checkpoints.
func (d destination) isDamaged(ctx context.Context, m *manifest.Manifest) (bool, error) {
	if !d.verify {
		known, err := d.r.KnownDamage(ctx, m.Cluster, m.Epoch)
		if err == nil && known == nil {
			err = d.r.CheckReadable(ctx, m)
		}
		if known == nil && !damage.Shows(err) {
			return false, err
		}
	}
	report, err := scrub.Verify(ctx, d.r, m, scrub.VerifyOptions{})
	return len(report.Damage) > 0, err
}

// add commits m in its own round.
func (d destination) add(ctx context.Context, m *manifest.Manifest, fill filler) (CopyReport, error) {
	if err := d.r.ExpectCopy(m.Round()); err != nil {
		return CopyReport{}, err
	}
	w, err := d.r.NewCopier(ctx, m.Round())
	if err != nil {
		return CopyReport{}, err
	}
	here := *m
	return d.commit(ctx, w, &here, fill)
}

// commit fills w and commits m with its packs, if the checkpoint is complete.
func (d destination) commit(ctx context.Context, w *repository.Writer, m *manifest.Manifest, fill filler,
) (CopyReport, error) {
	if err := fill(w); err != nil {
		_ = w.Abort() // the first error is the cause
		return CopyReport{}, err
	}
	res, err := w.Finish(ctx)
	if err != nil {
		return CopyReport{}, err
	}
	m.Packs = res.Packs
	rd, err := tree.Open(ctx, d.r.Packs, m.Packs)
	if err == nil {
		err = rd.Complete(ctx, m)
	}
	if err == nil {
		err = guide(ctx, rd, m)
	}
	if err == nil {
		err = d.r.Commit(ctx, m)
	}
	if err != nil {
		return CopyReport{}, err
	}
	return CopyReport{NewBytes: res.NewUniqueBytes, StoredBytes: res.StoredBytes}, nil
}

// replace stores m again, although its round has an outcome. No claim protects the packs of such a round. So it
// commits the checkpoint under another name first, the stage, and then moves the manifest.
func (d destination) replace(ctx context.Context, m *manifest.Manifest, fill filler) (CopyReport, error) {
	if err := d.dropStage(ctx, m.Round()); err != nil {
		return CopyReport{}, err
	}
	stage, err := d.lastStage(ctx, m.Round())
	if err != nil {
		return CopyReport{}, err
	}
	stage.Epoch++
	w, err := d.r.NewSelfContainedCopier(stage)
	if err != nil {
		return CopyReport{}, err
	}
	here := *m
	here.Cluster, here.Epoch = stage.Cluster, stage.Epoch
	report, err := d.commit(ctx, w, &here, fill)
	if err != nil {
		return report, err
	}
	here.Cluster, here.Epoch = m.Cluster, m.Epoch
	if err := d.r.Reinstate(ctx, &here); err != nil {
		return report, err
	}
	rec, err := d.r.ReadOutcome(stage)
	if err == nil && rec.Outcome != catalog.OutcomeCommitted { // so its packs may have been swept
		err = errInterfered
	}
	if err != nil {
		return report, err
	}
	report.Replaced = true
	return report, d.r.Bury(ctx, stage)
}

// lastStage returns the last round with an outcome that has staged the checkpoint e. Its epoch is 0 if there is none.
// Neither a cluster nor a base image can have its name, which sorts before theirs.
func (d destination) lastStage(ctx context.Context, e manifest.Round) (manifest.Round, error) {
	sum := sha256.Sum256([]byte(e.String()))
	cluster := manifest.ImageCluster(fmt.Sprintf("-%x", sum[:16]))
	epoch, err := d.r.LastEpoch(ctx, cluster)
	return manifest.Round{Cluster: cluster, Epoch: epoch}, err
}

// dropStage deletes the stage that a killed replacement of e has left, if there is one.
func (d destination) dropStage(ctx context.Context, e manifest.Round) error {
	stage, err := d.lastStage(ctx, e)
	if err != nil || stage.Epoch == 0 {
		return err
	}
	rec, err := d.r.SettledOutcome(stage)
	if err != nil || rec.Outcome != catalog.OutcomeCommitted {
		return err
	}
	return d.r.Bury(ctx, stage)
}

// sameCheckpoint reports whether a record is the manifest m, except for the packs that hold
// the objects.
func sameCheckpoint(rec catalog.Record, m *manifest.Manifest) bool {
	if rec.Outcome != catalog.OutcomeCommitted {
		return false
	}
	there := withoutOwnGuides(rec.Manifest)
	there.Packs = m.Packs
	a, errA := manifest.Encode(there)
	b, errB := manifest.Encode(withoutOwnGuides(m))
	return errA == nil && errB == nil && bytes.Equal(a, b)
}
