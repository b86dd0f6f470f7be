// Package scrub finds damage in a repository, reports which checkpoints and guests it
// affects, and repairs what it can.
package scrub

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
)

// CheckOptions say how much Check reads.
type CheckOptions struct {
	// ReadData reads every byte of the packs. Without it, Check reads only headers, trailers
	// and the trees of the images, which finds missing packs and objects.
	ReadData bool
	// Part and Parts, 1 <= Part <= Parts, make ReadData read only one of so many parts of the
	// packs. All parts together cover all packs, unless packs are added or compacted in
	// between. Zero: all packs.
	Part, Parts int
	// Progress is called with the number of checkpoints that are done. Calls are never
	// concurrent.
	Progress func(done, total int)
}

// maxParts is how many parts the last two bytes of a pack's ID can distinguish.
const maxParts = 1 << 16

func (o CheckOptions) validate() error {
	switch {
	case o.Parts == 0 && o.Part == 0:
		return nil
	case o.Parts < 1 || o.Parts > maxParts || o.Part < 1 || o.Part > o.Parts:
		return fmt.Errorf("part %d of %d: want 1/1 to %d/%d", o.Part, o.Parts, maxParts, maxParts)
	default:
		return nil
	}
}

// reads reports whether Check reads the data of a pack.
func (o CheckOptions) reads(id pack.ID) bool {
	if !o.ReadData {
		return false
	}
	return o.Parts == 0 || int(binary.LittleEndian.Uint16(id[14:]))%o.Parts == o.Part-1
}

// CheckReport is what Check has found.
type CheckReport struct {
	Checkpoints int
	Images      int    // base images
	Packs       int    // packs that checkpoints need
	ReadPacks   int    // packs of which every byte was read
	Bytes       uint64 // uncompressed data that was read and found intact
	Damage      []CheckDamage
	Unrecorded  string   // see VerifyReport
	Unverified  []string // see VerifyReport
	BaseChanged bool     // see VerifyReport
}

// CheckDamage is a damaged pack, run or object, and the checkpoints that it affects.
type CheckDamage struct {
	Object string
	Reason string
	Hits   []Hit    // empty if no checkpoint is affected
	Images []string // affected base images
}

// Hit names a checkpoint and those of its guests that cannot be restored.
type Hit struct {
	Cluster string
	Epoch   uint64
	Guests  []string // empty: the whole checkpoint
}

// Check verifies all checkpoints and base images. Like Verify, it marks damaged packs and records which
// checkpoints they affect. The report includes damage that earlier verifications have found,
// unless this Check reads data: it reads such checkpoints in full, because their damage may have passed. Check may
// run beside everything else.
//
// On error: the report is not complete. Damage is not an error.
func Check(ctx context.Context, r *repository.Repository, opt CheckOptions) (CheckReport, error) {
	c, err := check(ctx, r, opt)
	if err != nil {
		return c.report, fmt.Errorf("check: %w", err)
	}
	return c.report, nil
}

// checked is the state of a Check, and its result.
type checked struct {
	opt    CheckOptions
	known  scans
	again  scans          // of checkpoints that are read in full, although opt names only a part
	byName map[string]int // from the name of a damaged object to its position in report.Damage
	recall *recall
	trees  *packstore.Store // through recall
	report CheckReport
}

// toCheck lists the rounds that are committed, and those whose outcome cannot be read.
func toCheck(ctx context.Context, r *repository.Repository) (rounds []manifest.Round, _ error) {
	all, err := r.Candidates(ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range all {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if rec, err := r.ReadOutcome(e); err != nil || rec.Outcome == catalog.OutcomeCommitted {
			rounds = append(rounds, e)
		}
	}
	return rounds, nil
}

func check(ctx context.Context, r *repository.Repository, opt CheckOptions) (*checked, error) {
	c := &checked{opt: opt, known: scans{}, again: scans{}, byName: map[string]int{}}
	if err := opt.validate(); err != nil {
		return c, err
	}
	c.trees = r.PacksThrough(func(fsys vfs.FS) vfs.FS {
		c.recall = &recall{FS: fsys}
		return c.recall
	})
	all, err := toCheck(ctx, r)
	if err != nil {
		return c, err
	}
	for i, e := range all {
		if opt.Progress != nil {
			opt.Progress(i, len(all))
		}
		if err := c.one(ctx, r, e); err != nil {
			return c, fmt.Errorf("%s: %w", e, err)
		}
	}
	if opt.Progress != nil {
		opt.Progress(len(all), len(all))
	}
	maps.Copy(c.known, c.again)
	c.report.Unverified, c.report.BaseChanged = c.known.unverified()
	for id, s := range c.known {
		c.report.Packs++
		if (opt.reads(id) || c.again[id] != nil) && s.err == nil && s.base == nil {
			c.report.ReadPacks++
		}
		c.report.Bytes += s.bytes
	}
	return c, nil
}

// one verifies the checkpoint of a round, if there is one.
func (c *checked) one(ctx context.Context, r *repository.Repository, e manifest.Round) error {
	rec, err := r.ReadOutcome(e)
	switch {
	case errors.Is(err, damage.ErrCorrupt), errors.Is(err, frame.ErrNewerFormat):
		c.add(catalog.Damage{Object: "outcome of " + e.String(), Reason: damage.ReasonOf(err)}, e, true)
		return nil
	case err != nil:
		return err
	case rec.Outcome != catalog.OutcomeCommitted:
		return nil
	}
	all, known, reads := c.opt.ReadData && c.opt.Parts <= 1, c.known, c.opt.reads
	if c.opt.ReadData && !all {
		before, err := r.KnownDamage(ctx, e.Cluster, e.Epoch)
		if err != nil {
			return err
		}
		if before != nil {
			all, known, reads = true, c.again, func(pack.ID) bool { return true }
		}
	}
	report, err := c.verify(ctx, r, rec.Manifest, known, reads)
	if err != nil || len(report.Damage) > 0 {
		if now, readErr := r.ReadOutcome(e); readErr == nil && now.Outcome == catalog.OutcomeDeleted {
			return nil // meanwhile, so its packs may be missing
		}
	}
	if _, image := manifest.ImageName(e.Cluster); image {
		c.report.Images++
	} else {
		c.report.Checkpoints++
	}
	if errors.Is(err, damage.ErrCorrupt) || errors.Is(err, frame.ErrNewerFormat) {
		c.add(catalog.Damage{Object: e.Title(), Reason: err.Error()}, e, true)
		return nil
	}
	if err != nil {
		return err
	}
	for _, d := range report.Damage {
		c.add(d, e, false)
	}
	report.noteUnrecorded(r.RecordDamage(ctx, e, costly(report.Damage), all))
	if c.report.Unrecorded == "" {
		c.report.Unrecorded = report.Unrecorded
	}
	if all {
		return nil
	}
	before, err := r.KnownDamage(ctx, e.Cluster, e.Epoch)
	if err != nil || before == nil {
		return err
	}
	for _, d := range before.Damage {
		if !slices.ContainsFunc(report.Damage, func(f catalog.Damage) bool { return f.Object == d.Object }) {
			if !before.Found.IsZero() {
				d.Reason += " (found " + before.Found.UTC().Format(time.DateTime) + " UTC, not read again)"
			}
			c.add(d, e, len(d.Guests) == 0)
		}
	}
	return nil
}

// verify is verifyWith, but first tries what it recalls of the checkpoint before.
func (c *checked) verify(ctx context.Context, r *repository.Repository, m *manifest.Manifest, known scans, reads func(pack.ID) bool) (VerifyReport, error) {
	c.recall.turn()
	v := newVerify(r, VerifyOptions{}, known, reads)
	if v.trees = c.trees; v.run(ctx, m) == nil && len(v.report.Damage) == 0 {
		v.conclude()
		return v.report, nil
	}
	c.recall.forget()
	return verifyWith(ctx, r, m, VerifyOptions{}, known, reads)
}

// add adds damage of a checkpoint to the report. whole means that it affects the whole
// checkpoint.
func (c *checked) add(d catalog.Damage, e manifest.Round, whole bool) {
	at, known := c.byName[d.Object]
	if !known {
		at = len(c.report.Damage)
		c.byName[d.Object] = at
		c.report.Damage = append(c.report.Damage, CheckDamage{Object: d.Object, Reason: d.Reason})
	}
	switch name, image := manifest.ImageName(e.Cluster); {
	case !whole && len(d.Guests) == 0:
	case image:
		c.report.Damage[at].Images = append(c.report.Damage[at].Images, name)
	default:
		c.report.Damage[at].Hits = append(c.report.Damage[at].Hits, Hit{e.Cluster, e.Epoch, d.Guests})
	}
}
