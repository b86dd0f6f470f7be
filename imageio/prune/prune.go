// Package prune frees space: it deletes checkpoints that no retention rule keeps, removes
// packs that no checkpoint needs, and compacts packs that hold little live data.
//
// It may run on any node beside everything else, and it may be killed at any step.
//
// # Why a sweep is safe
//
// FORMAT.md has the steps W1 and W2 of a writer and S1 to S4 of a sweep, and the race between the two.
//
//   - Claims before outcomes. A claim is removed only after its round has an outcome. If a look does not find a
//     claim that W2 relied on, the outcome existed before. The look reads outcomes second, so it sees this outcome.
//     If that is a manifest, it names the pack itself.
//   - Packs of the round itself. Their headers name the round. S1 reads outcomes after it has listed the packs. So
//     for each listed pack, either the round had no outcome yet and the pack is kept, or S1 sees its manifest.
//   - Several sweeps. A sweep first takes over packs that others have condemned, by renaming them to its own token.
//     It removes only names with its own token, which exist only since its S2. So it condemned everything that it
//     removes before its S3. If another sweep has taken a pack over, its old name no longer exists.
//   - Killed at any point. A killed sweep leaves condemned packs. The next sweep takes them over and decides again.
//     Until then, every reader finds a pack that a manifest needs under its condemned name.
//   - Unreadable outcomes or claims may need any pack. The sweep stops before it removes a pack, and names the
//     record.
//   - Unreadable packs, with neither a readable header nor a readable trailer, cannot be assigned to a round. They
//     are kept and reported.
//
// The rest is cleaning up. Unfinished packs, claims and temporary names are removed when their round has an
// outcome; all of them name that round. If a writer is still working for an aborted round, it finds its file
// missing and fails without doing harm.
//
// A sweep keeps only the names of packs in memory, and removes only whole packs.
package prune

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"fermata/imageio/catalog"
	"fermata/imageio/compact"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// Options say which checkpoints NewPlan deletes and which packs it compacts.
type Options struct {
	Retention Retention
	// Clusters are the clusters that Retention applies to. Nil: all.
	Clusters []string
	// Spare is called with the decisions on the checkpoints of each cluster, oldest first. It may
	// change them. Optional.
	Spare func([]Decision)
	// CompactBelow is the live fraction, 0 to 1, below which a pack is compacted. 0: no
	// pack is.
	CompactBelow float64
	// MemoryBytes bounds the table of live objects. Less memory means more passes over the
	// trees. Default 256 MiB.
	MemoryBytes int64
	// ForgetBefore is the time before which tombstones are removed, in all clusters; see Catalog.ForgetTombstones.
	// Zero: none is.
	ForgetBefore time.Time
	// Passing reports whether a cluster is forgotten altogether when it has only such tombstones. Optional.
	Passing func(cluster string) bool
	// Progress is called with the current step and how much of it is done. total is 0 if it
	// is unknown. Calls are never concurrent.
	Progress func(step string, done, total int64)
}

const (
	defaultPruneMemory = 256 << 20

	stepRead    = "read"
	stepMark    = "mark"
	stepDelete  = "delete"
	stepSweep   = "sweep"
	stepCompact = "compact"
	stepForget  = "forget"
)

func (o *Options) applyDefaults() {
	if o.MemoryBytes == 0 {
		o.MemoryBytes = defaultPruneMemory
	}
	if o.Spare == nil {
		o.Spare = func([]Decision) {}
	}
	if o.Passing == nil {
		o.Passing = func(string) bool { return false }
	}
	if o.Progress == nil {
		o.Progress = func(string, int64, int64) {}
	}
}

// Validate reports every problem at once.
func (o Options) Validate() error {
	errs := []error{o.Retention.Validate()}
	for _, c := range o.Clusters {
		errs = append(errs, manifest.ValidCluster(c))
		if _, image := manifest.ImageName(c); image {
			errs = append(errs, fmt.Errorf("cluster name %q: must not begin with -", c))
		}
	}
	if !(o.CompactBelow >= 0 && o.CompactBelow <= 1) { // this form also refuses NaN
		errs = append(errs, fmt.Errorf("compact below %v: want 0 to 1", o.CompactBelow))
	}
	if o.MemoryBytes < 0 {
		errs = append(errs, fmt.Errorf("memory: negative (%d bytes)", o.MemoryBytes))
	}
	return errors.Join(errs...)
}

// Plan describes what Execute will do.
type Plan struct {
	Checkpoints  []Decision // on the clusters in Options, by cluster, oldest first
	GarbagePacks int        // packs that no checkpoint will need
	GarbageBytes uint64     // size of those packs
	CompactPacks int        // packs to compact
	CompactBytes uint64     // size of those packs now
	KeepBytes    uint64     // estimate of what remains of CompactBytes
	InFlight     []Round    // rounds without an outcome, whose packs are kept
	Unknown      []string   // packs that are kept because their rounds cannot be determined
	// NoCompaction says why no packs are compacted, although Options ask for it.
	NoCompaction string

	r       *repository.Repository
	opt     Options
	view    *catalog.View
	uses    map[pack.ID]*packUse
	sources []pack.ID // packs to compact, largest gain first
}

// Report is what Execute did.
type Report struct {
	Deleted      int      // checkpoints
	Swept        int      // packs removed because nothing in them was needed
	Compacted    int      // packs replaced by their live objects
	Busy         int      // packs left as they are, because a round has begun to rely on them
	FreedBytes   uint64   // by sweeping and compacting
	WrittenBytes uint64   // of new packs, by compacting
	Forgotten    int      // tombstones removed
	Damaged      []string // damage that kept packs from being compacted
	NoRoom       string   // error that ended compaction early, because a new pack had no room
}

// NewPlan decides what Execute will do. It changes nothing. It needs memory for the names
// of packs, for one bit per object, for an index of the trees' nodes, and MemoryBytes.
//
// On error: as for Sweep.
func NewPlan(ctx context.Context, r *repository.Repository, opt Options) (*Plan, error) {
	if err := opt.Validate(); err != nil {
		return nil, fmt.Errorf("plan prune: %w", err)
	}
	opt.applyDefaults()
	p := &Plan{r: r, opt: opt}
	if err := p.decide(ctx); err != nil {
		return nil, fmt.Errorf("plan prune: %w", err)
	}
	return p, nil
}

func (p *Plan) decide(ctx context.Context) error {
	p.opt.Progress(stepRead, 0, 0)
	without, err := p.choose(ctx)
	if err != nil {
		return err
	}
	files, err := p.r.Packs.List(ctx)
	if err != nil {
		return err
	}
	if p.view, err = p.r.Look(ctx, nil, without); err != nil {
		return err
	}
	var live []pack.ID // final packs that are needed
	s := &sweep{r: p.r, view: p.view, files: files, inFlight: map[manifest.Round]bool{}}
	for _, f := range files {
		if f.State != packstore.Final {
			continue
		}
		if p.view.Needs(f.ID) {
			live = append(live, f.ID)
			continue
		}
		garbage, err := s.isGarbage(f)
		if err != nil {
			return err
		}
		if garbage {
			size, err := p.r.Packs.SizeOf(f)
			if errors.Is(err, fs.ErrNotExist) {
				continue // a sweep has it
			}
			if err != nil {
				return err
			}
			p.GarbagePacks++
			p.GarbageBytes += uint64(size)
		}
	}
	p.InFlight, p.Unknown = s.report.InFlight, s.report.Unknown
	if p.opt.CompactBelow > 0 {
		return p.planCompaction(ctx, live, without)
	}
	return nil
}

// choose decides which checkpoints to delete and returns them.
func (p *Plan) choose(ctx context.Context) (without map[manifest.Round]bool, err error) {
	clusters := p.opt.Clusters
	if clusters == nil {
		if clusters, err = p.r.Clusters(ctx); err != nil {
			return nil, err
		}
	}
	without = map[manifest.Round]bool{}
	for _, cluster := range clusters {
		entries, err := p.r.Checkpoints(ctx, cluster)
		if err != nil {
			return nil, err
		}
		rollbacks, err := p.r.Rollbacks(cluster)
		if err != nil {
			return nil, err
		}
		decisions := p.opt.Retention.decideAfter(rollbacks, cluster, entries)
		marks, err := p.r.Marks(cluster) // after the checkpoints, because a base is marked before a newer one appears
		if err != nil {
			return nil, err
		}
		for i, d := range decisions {
			if !d.Keep && slices.Contains(marks.Bases, d.Epoch) {
				decisions[i].Keep, decisions[i].Why = true, "transient checkpoints build on it"
			}
		}
		p.opt.Spare(decisions)
		for _, d := range decisions {
			p.Checkpoints = append(p.Checkpoints, d)
			if !d.Keep {
				without[manifest.Round{Cluster: cluster, Epoch: d.Epoch}] = true
			}
		}
	}
	return without, nil
}

// planCompaction chooses the packs to compact among those that are needed.
func (p *Plan) planCompaction(ctx context.Context, live []pack.ID, without map[manifest.Round]bool) error {
	uses, err := mark(ctx, p.r, live, p.opt.MemoryBytes,
		func(visit func(*manifest.Manifest) error) error { return p.r.EachManifest(ctx, without, visit) },
		func(done, total int) { p.opt.Progress(stepMark, int64(done), int64(total)) })
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		// Compaction is optional, and a damaged repository must still be swept.
		p.NoCompaction = err.Error()
		return nil
	}
	p.uses = uses
	for id, use := range uses {
		undecided := p.view.Outcome(use.round) == catalog.OutcomeNone
		if p.view.Claimed(id) || undecided || use.share() >= p.opt.CompactBelow {
			continue
		}
		p.sources = append(p.sources, id)
		p.CompactPacks++
		p.CompactBytes += uint64(use.size)
		p.KeepBytes += uint64(use.share() * float64(use.size))
	}
	slices.SortFunc(p.sources, func(a, b pack.ID) int {
		return cmp.Or(cmp.Compare(uses[b].gain(), uses[a].gain()), bytes.Compare(a[:], b[:]))
	})
	return nil
}

// Execute deletes checkpoints, sweeps, and compacts packs as planned. It may be killed at
// any step, and it may run on any node beside writers, commits, restarts and other prunes.
//
// A round that relies on a pack which Execute removes or replaces fails with
// ErrPackMissing, as beside a sweep; the next round succeeds. A restart that holds a deleted
// checkpoint can finish reading it, and a later sweep frees its packs.
//
// Execute works on a full file system and over a quota: steps that need no room come first.
//
// On error: the report says what was done. Call Execute again to do the rest.
func (p *Plan) Execute(ctx context.Context) (Report, error) {
	var report Report
	c, err := compact.New(p.r, p.view)
	if err == nil {
		err = p.delete(ctx, &report)
	}
	if err == nil {
		err = p.compact(ctx, c, &report)
	}
	if err == nil && !p.opt.ForgetBefore.IsZero() {
		p.opt.Progress(stepForget, 0, 0)
		report.Forgotten, err = p.r.ForgetTombstones(ctx, p.opt.ForgetBefore, p.opt.Passing)
	}
	if err != nil {
		return report, fmt.Errorf("prune: %w", err)
	}
	return report, nil
}

// Expire deletes the checkpoints that a plan with these options would delete, and leaves their packs to a later
// sweep. It looks only at the clusters in opt, so its cost does not depend on the rest of the repository.
func Expire(ctx context.Context, r *repository.Repository, opt Options) (report Report, err error) {
	if err := opt.Validate(); err != nil {
		return report, err
	}
	opt.applyDefaults()
	p := &Plan{r: r, opt: opt}
	if _, err = p.choose(ctx); err == nil {
		err = p.bury(ctx, &report)
	}
	return report, err
}

func (p *Plan) delete(ctx context.Context, report *Report) error {
	if err := p.bury(ctx, report); err != nil {
		return err
	}
	p.opt.Progress(stepSweep, 0, 0)
	swept, err := Sweep(ctx, p.r)
	report.addSweep(swept)
	return err
}

// bury replaces the manifests that no rule keeps with tombstones.
func (p *Plan) bury(ctx context.Context, report *Report) error {
	var doomed []Decision
	for _, d := range p.Checkpoints {
		if !d.Keep {
			doomed = append(doomed, d)
		}
	}
	for i, d := range doomed {
		p.opt.Progress(stepDelete, int64(i), int64(len(doomed)))
		e := manifest.Round{Cluster: d.Cluster, Epoch: d.Epoch}
		switch rec, err := p.r.SettledOutcome(e); {
		case errors.Is(err, damage.ErrCorrupt) && d.Created.IsZero(): // Spare has given up a damaged manifest
		case err != nil:
			return err
		case rec.Outcome != catalog.OutcomeCommitted:
			continue // somebody else has deleted it
		}
		if err := bury(ctx, p.r, e, report.addSweep); err != nil {
			return fmt.Errorf("delete %s: %w", e, err)
		}
		report.Deleted++
	}
	return nil
}

func (r *Report) addSweep(s SweepReport) {
	r.Swept += s.Packs
	r.FreedBytes += s.FreedBytes
}

func (p *Plan) compact(ctx context.Context, c *compact.Compaction, report *Report) error {
	groups := p.groups()
	if len(groups) == 0 {
		return nil
	}
	defer func() {
		report.Compacted, report.Busy, report.WrittenBytes = c.Report.Compacted, c.Report.Busy, c.Report.WrittenBytes
		report.FreedBytes += c.Report.FreedBytes
	}()
	for done, batch := 0, 1; done < len(groups) && report.NoRoom == ""; {
		some, begun := groups[done:min(done+batch, len(groups))], time.Now()
		p.opt.Progress(stepCompact, int64(done), int64(len(groups)))
		if err := ctx.Err(); err != nil {
			return err
		}
		taken, err := c.Take(ctx, slices.Concat(some...))
		if catalog.IsFull(err) {
			report.NoRoom = err.Error()
			break
		}
		looked, busy := time.Now(), c.Report.Busy
		if err == nil {
			err = p.rewrite(ctx, c, some, taken, report)
		}
		if err != nil {
			return fmt.Errorf("compact: %w", err)
		}
		done += len(some)
		if done >= batchFrom && c.Report.Busy == busy && time.Since(looked) < max(condemnedFor, looked.Sub(begun)) {
			batch *= 2
		} else {
			batch = max(batch/2, 1)
		}
	}
	p.opt.Progress(stepCompact, int64(len(groups)), int64(len(groups)))
	return nil
}

// batchFrom is how many groups get a look of their own, which lists the whole repository. Later ones share looks, in
// batches that grow as long as their packs stay condemned only briefly, and no sweep takes them over.
const batchFrom = 4

// rewrite replaces the packs of some groups that were taken, and gives back those that it does not get to.
func (p *Plan) rewrite(ctx context.Context, c *compact.Compaction, groups [][]pack.ID, taken []pack.ID, report *Report) (err error) {
	defer func() { err = errors.Join(err, c.GiveBack(taken)) }()
	for _, group := range groups {
		if err := ctx.Err(); err != nil {
			return err
		}
		n := 0 // taken has the order of the groups
		for n < len(taken) && slices.Contains(group, taken[n]) {
			n++
		}
		err := c.Rewrite(taken[:n], func(ids []pack.ID) (compact.Pack, error) { return p.copyLive(ctx, c, ids) })
		switch taken = taken[n:]; {
		case errors.Is(err, damage.ErrCorrupt): // these packs are unchanged; continue with the others
			report.Damaged = append(report.Damaged, err.Error())
		case catalog.IsFull(err): // deleting freed too little space for the new pack; these packs are unchanged
			report.NoRoom = err.Error()
			return nil
		case err != nil:
			return err
		}
	}
	return nil
}

// groups divides the packs to compact into groups whose live objects fit into one new pack.
// The largest gains come first, so that an interrupted compaction has freed the most.
func (p *Plan) groups() [][]pack.ID {
	var all [][]pack.ID
	var bytes float64
	objects := 0
	for _, id := range p.sources {
		use := p.uses[id]
		need := use.share() * float64(use.size)
		n := 64 * len(use.live)
		last := len(all) - 1
		if last < 0 || bytes+need > float64(p.r.Config().PackBytes) || objects+n > pack.MaxObjects {
			all = append(all, nil)
			last++
			bytes, objects = 0, 0
		}
		all[last] = append(all[last], id)
		bytes += need
		objects += n
	}
	return all
}

// copyLive writes the live objects of packs to a new pack. Its header names the round of the
// first of them, which has an outcome.
func (p *Plan) copyLive(ctx context.Context, c *compact.Compaction, packs []pack.ID) (compact.Pack, error) {
	return c.Write(p.uses[packs[0]].round, func(out *compact.Output) error {
		for _, id := range packs {
			if err := p.copyFrom(ctx, id, out); err != nil {
				return err
			}
		}
		return nil
	})
}

// copyFrom copies the live objects of one pack and verifies each of them.
func (p *Plan) copyFrom(ctx context.Context, id pack.ID, out *compact.Output) error {
	use := p.uses[id]
	t, f, err := p.r.Packs.OpenWithTrailer(id)
	if err != nil {
		return err
	}
	defer f.Close() // opened for reading: nothing can be lost
	if len(t.Objects) > 64*len(use.live) {
		return fmt.Errorf("%s has changed since the plan was made", pack.Name(id))
	}
	decoder := p.r.Packs.Decoder()
	var sums tree.Sums
	var stored, raw []byte
	var keep []pack.Object
	for n, run := range t.Runs {
		if err := ctx.Err(); err != nil {
			return err
		}
		keep = keep[:0]
		for i, o := range t.Objects[run.First : run.First+run.Count] {
			if use.isLive(int(run.First)+i) && !out.Has(o.ID) {
				keep = append(keep, o)
			}
		}
		if len(keep) == 0 {
			continue
		}
		if stored, err = pack.ReadRun(f, run, stored); err != nil {
			return tree.NameRun(id, uint32(n), err)
		}
		data, err := decoder.Decode(raw, run, stored)
		if err != nil {
			return tree.NameRun(id, uint32(n), err)
		}
		if run.Algorithm != pack.Raw { // otherwise data is a part of stored
			raw = data
		}
		for _, o := range keep {
			sums.Add(o.ID, data[o.Offset:][:o.Length])
		}
		if wrong := sums.Wrong(); len(wrong) > 0 {
			return damage.New(fmt.Sprintf("object %s in %s", wrong[0], pack.Name(id)), tree.ErrWrongHash)
		}
		for _, o := range keep {
			if err := out.Add(o.Kind, o.ID, data[o.Offset:][:o.Length]); err != nil {
				return err
			}
		}
	}
	return nil
}
