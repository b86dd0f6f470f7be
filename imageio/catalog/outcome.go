package catalog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"fermata/imageio/damage"
	"fermata/imageio/durable"
	"fermata/imageio/manifest"
	"fermata/imageio/packstore"
)

// Outcome is how a round ended.
type Outcome int

const (
	OutcomeNone      Outcome = iota // there is none yet
	OutcomeCommitted                // there is a checkpoint
	OutcomeAborted                  // there never was one
	OutcomeDeleted                  // there was one
)

func (o Outcome) String() string {
	switch o {
	case OutcomeNone:
		return "undecided"
	case OutcomeCommitted:
		return "committed"
	case OutcomeAborted:
		return "aborted"
	case OutcomeDeleted:
		return "deleted"
	default:
		return fmt.Sprintf("outcome %d", int(o))
	}
}

func (o Outcome) isTombstone() bool { return o == OutcomeAborted || o == OutcomeDeleted }

// Record is the decoded outcome record of an epoch.
type Record struct {
	Outcome  Outcome
	Manifest *manifest.Manifest // nil unless Outcome is OutcomeCommitted
	raw      []byte             // the record as it was encoded; nil if it is bare
	bare     bool               // it stands in for a tombstone that had no room
}

// ReadOutcome reads the outcome record of an epoch. If there is no record, it returns
// OutcomeNone.
//
// On error: damage, ErrNewerFormat, or the error of the file system.
func (c *Catalog) ReadOutcome(e manifest.Round) (Record, error) {
	rec, err := c.readRecord(e)
	if !errors.Is(err, damage.ErrCorrupt) {
		return rec, err
	}
	switch outcome, err := c.readBare(e); {
	case err != nil:
		return Record{}, fmt.Errorf("%s: %w", outcomeContext(e), err)
	case outcome != OutcomeNone:
		return Record{Outcome: outcome, bare: true}, nil
	}
	return c.readRecord(e) // a sweep may have completed a bare tombstone meanwhile
}

func (c *Catalog) readRecord(e manifest.Round) (Record, error) {
	data, err := c.files.Read(c.outcomePath(e), outcomeContext(e), manifest.MaxRecordLen())
	if errors.Is(err, fs.ErrNotExist) {
		return Record{}, nil
	}
	var rec Record
	if err == nil {
		rec, err = decodeOutcome(e, data)
	}
	if errors.Is(err, damage.ErrCorrupt) {
		return Record{}, damage.New(outcomeContext(e), err)
	}
	if err != nil {
		return Record{}, fmt.Errorf("%s: %w", outcomeContext(e), err)
	}
	return rec, nil
}

// outcomeContext names an outcome in errors, and binds a sealed one to its epoch.
func outcomeContext(e manifest.Round) string { return "outcome of " + e.String() }

func decodeOutcome(e manifest.Round, data []byte) (Record, error) {
	if manifest.IsTombstone(data) {
		t, err := manifest.DecodeTombstone(data)
		if err != nil {
			return Record{}, err
		}
		if (manifest.Round{Cluster: t.Cluster, Epoch: t.Epoch}) != e {
			return Record{}, damage.New("tombstone", fmt.Errorf("is of %s@%d", t.Cluster, t.Epoch))
		}
		if t.Verdict == manifest.Deleted {
			return Record{Outcome: OutcomeDeleted, raw: data}, nil
		}
		return Record{Outcome: OutcomeAborted, raw: data}, nil
	}
	m, err := manifest.Decode(data)
	if err != nil {
		return Record{}, err
	}
	if m.Round() != e {
		return Record{}, damage.New("manifest", fmt.Errorf("is of %s@%d", m.Cluster, m.Epoch))
	}
	return Record{Outcome: OutcomeCommitted, Manifest: m, raw: data}, nil
}

// Commit creates the checkpoint that m describes. It is the commit point of a round: a
// crash leaves either the whole checkpoint or none.
//
// Committing the same manifest again succeeds. The first outcome of an epoch is final: if
// there is a different one, Commit fails with ErrOutcomeDecided. If a pack that m names has
// not been finalised, Commit changes nothing and fails with ErrPackMissing.
//
// After ErrMaybeRecorded the outcome is unknown: call Outcome, or call Commit again. After
// any other error nothing was recorded, and nothing will be.
func (c *Catalog) Commit(ctx context.Context, m *manifest.Manifest) error {
	return c.CommitChecking(ctx, m, m.Packs)
}

// Abort decides that an epoch has no checkpoint. Aborting again succeeds. If there is no
// room for a tombstone, it leaves a bare one.
//
// On error: ErrOutcomeDecided if there is or was a checkpoint; ErrMaybeRecorded as for
// Commit.
func (c *Catalog) Abort(ctx context.Context, cluster string, epoch uint64, reason string) error {
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	return c.orAbortBare(e, c.abort(ctx, e, reason))
}

// orAbortBare returns err, the result of an abort, unless that says that there was no room.
func (c *Catalog) orAbortBare(e manifest.Round, err error) error {
	if !IsFull(err) || errors.Is(err, durable.ErrMaybeRecorded) { // a bare tombstone is linked, too
		return err
	}
	bareErr := c.UsingReserve(func() error { return c.abortBare(e) })
	switch {
	case bareErr == nil:
		return nil
	case errors.Is(bareErr, ErrOutcomeDecided), errors.Is(bareErr, durable.ErrMaybeRecorded):
		return fmt.Errorf("abort %s: %w", e, bareErr)
	}
	return err
}

func (c *Catalog) abort(ctx context.Context, e manifest.Round, reason string) error {
	data, err := manifest.EncodeTombstone(manifest.Tombstone{Cluster: e.Cluster, Epoch: e.Epoch, Verdict: manifest.Aborted, Reason: reason})
	if err != nil {
		return fmt.Errorf("abort: %w", err)
	}
	same := func(rec Record) bool { return rec.Outcome == OutcomeAborted }
	if err := c.decide(ctx, e, data, same, func() error { return nil }); err != nil {
		return fmt.Errorf("abort %s: %w", e, err)
	}
	if e.Epoch%summariseFrom == 0 { // no sweep follows rounds that keep failing
		_ = c.summarise(e.Cluster) // it only saves work
	}
	return nil
}

// GiveUp is like Abort, for a round whose packs the caller is about to free. If they have filled the
// file system, it uses the reserve. If not even a bare tombstone has room, it removes the round's
// unfinished packs, on which nothing relies, and tries again.
func (c *Catalog) GiveUp(ctx context.Context, e manifest.Round, reason string) error {
	err := c.orAbortBare(e, c.UsingReserve(func() error { return c.abort(ctx, e, reason) }))
	if IsFull(err) && c.removeUnfinished(ctx, e) {
		return c.Abort(ctx, e.Cluster, e.Epoch, reason)
	}
	return err
}

// removeUnfinished reports whether it has removed an unfinished pack of a round.
func (c *Catalog) removeUnfinished(ctx context.Context, e manifest.Round) (some bool) {
	w, err := c.packs.Withdraw()
	if err != nil {
		return false
	}
	files, _ := c.packs.List(ctx) // the caller has an error to report
	for _, f := range files {
		if f.State == packstore.Unfinished && f.Round == e {
			removed, _ := w.RemoveFile(f)
			some = some || removed
		}
	}
	return some
}

// decide gives an epoch the outcome in data unless it has one. It calls check first. If an
// outcome exists, same reports whether it is the requested one.
func (c *Catalog) decide(ctx context.Context, e manifest.Round, data []byte, same func(Record) bool, check func() error) error {
	rec, err := c.SettledOutcome(e)
	if err != nil {
		return err
	}
	if rec.Outcome == OutcomeNone {
		if err := check(); err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		rec, err = c.tryDecide(e, data)
		if err != nil {
			return err
		}
	}
	if !same(rec) {
		return &DecidedError{Cluster: e.Cluster, Epoch: e.Epoch, Outcome: rec.Outcome}
	}
	return nil
}

// tryDecide tries to create the outcome of an epoch, and returns the one that exists
// afterwards, whoever created it.
func (c *Catalog) tryDecide(e manifest.Round, data []byte) (Record, error) {
	dir := c.clusterDir(e.Cluster)
	data, err := c.files.Seal(outcomeContext(e), data)
	if err != nil {
		return Record{}, err
	}
	if err := c.files.Ensure(dir); err != nil {
		return Record{}, err
	}
	token, err := c.files.Names.Token()
	if err != nil {
		return Record{}, err
	}
	temp := fmt.Sprintf(".%0*d.%s%s", epochDigits, e.Epoch, token, durable.TempSuffix)
	err = c.files.Create(dir, temp, outcomeFile(e.Epoch), data)
	if err != nil && !durable.IsTaken(err) {
		// A sweep removes our temporary file only after the epoch has an outcome.
		if rec, rerr := c.SettledOutcome(e); errors.Is(err, fs.ErrNotExist) && rerr == nil && rec.Outcome != OutcomeNone {
			return rec, nil
		}
		return Record{}, err
	}
	rec, err := c.ReadOutcome(e)
	if err != nil {
		return Record{}, fmt.Errorf("%w: %w", durable.ErrMaybeRecorded, err)
	}
	return rec, nil
}

// Outcome returns the outcome of an epoch. It makes sure that the outcome is durable.
//
// On error: ErrCorrupt if there is an outcome that cannot be read.
func (c *Catalog) Outcome(_ context.Context, cluster string, epoch uint64) (Outcome, error) {
	if err := manifest.ValidCluster(cluster); err != nil {
		return OutcomeNone, err
	}
	rec, err := c.SettledOutcome(manifest.Round{Cluster: cluster, Epoch: epoch})
	return rec.Outcome, err
}

// SettledOutcome is like ReadOutcome, but makes sure that the outcome is durable before it
// returns. Use it whenever somebody acts on the answer: an outcome that was linked but not
// synced could still be lost.
func (c *Catalog) SettledOutcome(e manifest.Round) (Record, error) {
	rec, err := c.ReadOutcome(e)
	if err != nil || rec.Outcome == OutcomeNone {
		return rec, err
	}
	if err := c.files.FS.SyncName(c.outcomePath(e)); err != nil {
		return Record{}, fmt.Errorf("outcome of %s: sync directory: %w", e, err)
	}
	return rec, nil
}
