package scrub

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/basefile"
	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
	"fermata/imageio/vfs"
)

// VerifyOptions modify Verify.
type VerifyOptions struct {
	// Progress is called with the number of uncompressed bytes that are verified, and the
	// total of all packs that can be read. Calls are never concurrent, and doneBytes never
	// decreases.
	Progress func(doneBytes, totalBytes int64)
}

// VerifyReport is what Verify has found. The same repository always gives the same report.
type VerifyReport struct {
	Bytes  uint64           // uncompressed data that was read and found intact
	Damage []catalog.Damage // sorted by Object
	// Unrecorded says why the damage could not be recorded in the repository, for example
	// because the file system is full or read-only. Empty: it was recorded.
	Unrecorded string
	// Unverified has a line for each base image outside the repository whose pages this machine
	// cannot verify, with the reason. That is not damage: other machines may have the file.
	Unverified  []string
	BaseChanged bool // one of those files is there, but has other content
}

// Verify reads every byte of the packs of a checkpoint, and walks the images of its guests.
//
// It marks damaged packs, so that later checkpoints store their pages again instead of relying
// on them. It records the damage for this checkpoint, and for all others that need those
// packs; see Catalog.KnownDamage.
//
// On error: the report is not complete. Damage is not an error.
func Verify(ctx context.Context, r *repository.Repository, m *manifest.Manifest, opt VerifyOptions) (VerifyReport, error) {
	if tell, told := opt.Progress, int64(-1); tell != nil {
		opt.Progress = func(done, total int64) {
			if done > told {
				told = done
				tell(done, total)
			}
		}
	}
	known := scans{}
	report, err := verifyWith(ctx, r, m, opt, known, func(pack.ID) bool { return true })
	if err == nil && len(report.Damage) > 0 {
		if gone := r.UnlessDeleted(m.Round(), repository.ErrCorrupt); errors.Is(gone, repository.ErrNotFound) {
			err = gone
		}
	}
	if err != nil {
		return report, fmt.Errorf("verify %s@%d: %w", m.Cluster, m.Epoch, err)
	}
	report.Unverified, report.BaseChanged = known.unverified()
	err = r.RecordDamage(ctx, m.Round(), costly(report.Damage), true)
	if len(report.Damage) > 0 {
		err = errors.Join(err, spread(ctx, r, m, known))
	}
	report.noteUnrecorded(err)
	return report, nil
}

// noteUnrecorded keeps the first error that prevented damage from being recorded.
func (r *VerifyReport) noteUnrecorded(err error) {
	if err != nil && r.Unrecorded == "" {
		r.Unrecorded = err.Error()
	}
}

// scans holds the results for packs that were read. The checkpoints of one Check share it,
// so that no pack is read twice.
type scans map[pack.ID]*scan

// scan is the result of reading one pack.
type scan struct {
	err   error    // why the pack cannot be read at all
	bad   []badRun // runs with damage
	bytes uint64   // uncompressed data that is intact

	base      *unusableBase // of a reference pack, or nil
	confirmed bool          // a verification has concluded with it
	unmarked  bool          // a verification has removed the mark of the pack
}

// unmarked reports whether it has been called for a scanned pack before.
func (s scans) unmarked(id pack.ID) (before bool) {
	if found := s[id]; found != nil {
		before, found.unmarked = found.unmarked, true
	}
	return before
}

// unusableBase says why pages of a base image could not be verified.
type unusableBase struct {
	file   basefile.File
	reason error
}

// unusable returns why a scan could not use a base image, or nil.
func (s scans) unusable(file basefile.File) *unusableBase {
	for _, found := range s {
		if found.base != nil && found.base.file == file {
			return found.base
		}
	}
	return nil
}

// unverified returns the reasons for all unusable base images, sorted.
func (s scans) unverified() (reasons []string, changed bool) {
	for _, found := range s {
		if found.base != nil {
			reasons = append(reasons, found.base.reason.Error())
			changed = changed || errors.Is(found.base.reason, basefile.ErrChanged)
		}
	}
	slices.Sort(reasons)
	return slices.Compact(reasons), changed
}

// verifyWith verifies a checkpoint. It reads all data of the packs for which read returns
// true, and only headers and trailers of the others. It uses the scans in known and adds new
// ones.
func verifyWith(ctx context.Context, r *repository.Repository, m *manifest.Manifest, opt VerifyOptions, known scans, read func(pack.ID) bool) (VerifyReport, error) {
	doubted := false
	for range packstore.MaxMoves {
		v := newVerify(r, opt, known, read)
		err := v.run(ctx, m)
		if err == nil && !doubted && slices.ContainsFunc(v.report.Damage, catalog.Damage.Unread) {
			// A read error counts only if it comes before and after a moment at which the file system works.
			if err := r.CheckPresent(); err != nil {
				return VerifyReport{}, err
			}
			maps.DeleteFunc(known, func(id pack.ID, s *scan) bool { return v.bad[id] && !s.confirmed })
			doubted = true
			continue
		}
		if err == nil {
			v.conclude()
		}
		var moved *packstore.MovedError
		if !errors.As(err, &moved) {
			return v.report, err
		} // otherwise a pack was compacted meanwhile: start again
	}
	return VerifyReport{}, errors.New("its packs were compacted again and again; try again when no prune is running")
}

func newVerify(r *repository.Repository, opt VerifyOptions, known scans, read func(pack.ID) bool) *verify {
	return &verify{
		r: r, trees: r.Packs, opt: opt, scans: known, read: read,
		runs: map[place]int{}, objects: map[place]int{}, bad: map[pack.ID]bool{}, whole: map[object.Ref]bool{},
	}
}

// place is the place of a run, or of an object at an offset in it.
type place struct{ pack, run, offset uint32 }

// verify is one run of Verify. Only the goroutine that runs it uses the maps.
type verify struct {
	r       *repository.Repository
	trees   *packstore.Store // from which rd reads; scans use r
	opt     VerifyOptions
	scans   scans
	read    func(pack.ID) bool
	rd      *tree.Reader
	failed  []int               // positions in report.Damage of packs that cannot be read
	runs    map[place]int       // from a damaged run (offset 0) to its position in report.Damage
	objects map[place]int       // from a damaged object to its position in report.Damage
	bad     map[pack.ID]bool    // packs with damage
	whole   map[object.Ref]bool // images that follow has found intact; many guests share a base image
	total   int64               // uncompressed bytes to read, for Progress
	report  VerifyReport

	mu      sync.Mutex
	missing []lostObject // guarded by mu; lost objects of the image that follow walks
}

// lostObject is an object of which no pack has an intact copy.
type lostObject struct {
	want  tree.Want
	known bool // some trailer lists it, so want.Loc is valid
	cause error
}

func (v *verify) noteLost(w tree.Want, known bool, cause error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.missing = append(v.missing, lostObject{w, known, cause})
}

func (v *verify) run(ctx context.Context, m *manifest.Manifest) error {
	ids, err := packstore.ParseIDs(m.Packs)
	if err != nil {
		return err
	}
	rd, err := tree.Load(ctx, v.trees, ids, nil)
	if err != nil {
		return err
	}
	rd.Lost = v.noteLost
	v.rd = rd
	for _, id := range rd.Packs {
		err := rd.Failed[id]
		if err == nil {
			continue
		}
		if !damage.Shows(err) || v.trees != v.r.Packs {
			return err
		}
		v.scans[id] = &scan{err: err}
		v.failed = append(v.failed, v.add(id, pack.Name(id), err))
	}
	ordinals := rd.Ordinals()
	for _, ordinal := range ordinals {
		if v.read(rd.Index.PackID(ordinal)) {
			v.total += rd.RawBytes(ordinal)
		}
	}
	for _, ordinal := range ordinals {
		if err := v.scanPack(ctx, ordinal); err != nil {
			return err
		}
	}
	for i := range m.Guests {
		for _, o := range m.Guests[i].Objects {
			if err := v.follow(ctx, m.Guests[i].Name, o.Ref()); err != nil {
				return err
			}
		}
	}
	slices.SortStableFunc(v.report.Damage, func(a, b catalog.Damage) int { return cmp.Compare(a.Object, b.Object) })
	return nil
}

// conclude acts on what run has found.
func (v *verify) conclude() {
	for id := range v.bad {
		v.scans[id].confirmed = true
	}
	// These are the packs in the manifest, and those that they have moved to.
	v.report.noteUnrecorded(v.mark(slices.Concat(v.rd.Packs, v.rd.Index.Packs())))
}

// add adds damage of a pack to the report and returns its position there.
func (v *verify) add(id pack.ID, name string, reason error) int {
	v.bad[id] = true
	v.report.Damage = append(v.report.Damage, catalog.Damage{Object: name, Reason: damage.ReasonOf(reason)})
	return len(v.report.Damage) - 1
}

// badRun is a run with damage.
type badRun struct {
	run  uint32
	err  error         // why the run cannot be read
	objs []pack.Object // if it can be read: the objects with wrong hashes
}

// scanPack adds the damage of a pack to the report. It scans the pack unless scans has it.
func (v *verify) scanPack(ctx context.Context, ordinal uint32) error {
	id := v.rd.Index.PackID(ordinal)
	found := v.scans[id]
	if found == nil {
		var err error
		if found, err = v.scan(ctx, id); err != nil {
			return err
		}
		v.scans[id] = found
	}
	if found.err != nil {
		v.failed = append(v.failed, v.add(id, pack.Name(id), found.err))
		return nil
	}
	for _, b := range found.bad {
		name := fmt.Sprintf("%s, run %d", pack.Name(id), b.run)
		if b.err != nil {
			v.runs[place{ordinal, b.run, 0}] = v.add(id, name, b.err)
		}
		for _, o := range b.objs {
			at := v.add(id, fmt.Sprintf("%s %s in %s", o.Kind, o.ID, name), tree.ErrWrongHash)
			v.objects[place{ordinal, b.run, o.Offset}] = at
		}
	}
	v.report.Bytes += found.bytes
	if v.opt.Progress != nil {
		v.opt.Progress(int64(v.report.Bytes), v.total)
	}
	return nil
}

// scan checks the header and trailer of a pack, and all its data if v.read says so.
//
// On error: *packstore.MovedError, the error of ctx, or an error of the file system that says
// nothing about the pack.
func (v *verify) scan(ctx context.Context, id pack.ID) (*scan, error) {
	t, f, err := v.openWhole(id)
	if damage.Shows(err) {
		return &scan{err: err}, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close() // opened for reading: nothing can be lost
	if !v.read(id) {
		return &scan{}, nil
	}
	if t.Reference != nil {
		return v.scanBase(ctx, t)
	}
	all := make([]badRun, len(t.Runs))
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(v.r.Config().Workers)
	for i := range t.Runs {
		if gctx.Err() != nil {
			break
		}
		g.Go(func() (err error) {
			all[i], err = v.scanRun(t, f, uint32(i))
			return err
		})
	}
	if err := errors.Join(g.Wait(), ctx.Err()); err != nil {
		return nil, err
	}
	found := &scan{}
	for i, b := range all {
		if b.err == nil {
			found.bytes += uint64(t.Runs[i].RawLen)
		}
		if b.err != nil || len(b.objs) > 0 {
			found.bad = append(found.bad, b)
		}
	}
	return found, nil
}

// scanBase verifies the pages that a reference pack lists.
func (v *verify) scanBase(ctx context.Context, t *pack.Trailer) (*scan, error) {
	if base := v.scans.unusable(t.Reference.File); base != nil {
		return &scan{base: base}, nil // do not wait for a file system that hangs again
	}
	err := v.rd.VerifyBase(ctx, t)
	if errors.Is(err, basefile.ErrUnusable) {
		return &scan{base: &unusableBase{t.Reference.File, err}}, nil
	}
	return &scan{bytes: uint64(len(t.Reference.Part.IDs)) * object.PageBytes}, err
}

// openWhole opens a pack and also checks its header, which readers ignore.
func (v *verify) openWhole(id pack.ID) (*pack.Trailer, vfs.File, error) {
	t, f, err := v.r.Packs.OpenWithTrailer(id)
	if err != nil {
		return nil, nil, err
	}
	if err := v.r.Packs.CheckHeader(t); err != nil {
		_ = f.Close() // opened for reading: nothing can be lost
		return nil, nil, err
	}
	return t, f, nil
}

// scanRun verifies a run.
//
// On error: the file system does not return the run, which may be intact.
func (v *verify) scanRun(t *pack.Trailer, f vfs.File, i uint32) (badRun, error) {
	run := t.Runs[i]
	bad := badRun{run: i}
	var raw []byte
	stored, err := pack.ReadRun(f, run, nil)
	if err == nil {
		raw, err = v.r.Packs.Decoder().Decode(nil, run, stored)
	}
	if damage.Shows(err) {
		bad.err = err
		return bad, nil
	}
	if err != nil {
		return bad, tree.NameRun(t.Header.ID, i, err)
	}
	objects := t.Objects[run.First : run.First+run.Count]
	var all tree.Sums
	for _, o := range objects {
		all.Add(o.ID, raw[o.Offset:o.Offset+o.Length])
	}
	if len(all.Wrong()) == 0 {
		return bad, nil
	}
	for _, o := range objects { // find the wrong ones
		if object.Sum(raw[o.Offset:o.Offset+o.Length]) != o.ID {
			bad.objs = append(bad.objs, o)
		}
	}
	return bad, nil
}

// follow walks an image of a guest and attributes lost objects to the guest. It reads pages
// whose first copy is damaged, because other packs may hold intact copies.
func (v *verify) follow(ctx context.Context, guest string, ref object.Ref) error {
	if v.whole[ref] {
		return nil
	}
	v.missing = nil
	err := v.rd.Pages(ctx, ref, func(wants []tree.Want, _, _ int64) error {
		var doubtful []tree.Want
		for _, w := range wants {
			if _, _, bad := v.damageAt(w); bad {
				doubtful = append(doubtful, w)
			}
		}
		return v.rd.Fetch(ctx, doubtful, func([]byte, []tree.Want) error { return nil })
	})
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case damage.Shows(err): // a node whose hash is right but whose contents are invalid
		v.hitNamed(guest, "image "+ref.ID.String(), err)
	case err != nil:
		return err
	}
	v.whole[ref] = err == nil && len(v.missing) == 0
	slices.SortFunc(v.missing, func(a, b lostObject) int { return bytes.Compare(a.want.ID[:], b.want.ID[:]) })
	for _, l := range v.missing {
		v.attribute(guest, l)
	}
	return nil
}

// damageAt returns the positions in the report of the damage to the run and to the object at
// w.Loc, or -1 for none. bad says that there is any.
func (v *verify) damageAt(w tree.Want) (run, object int, bad bool) {
	run, object = -1, -1
	if at, ok := v.runs[place{w.Loc.Pack, w.Loc.Run, 0}]; ok {
		run, bad = at, true
	}
	if at, ok := v.objects[place{w.Loc.Pack, w.Loc.Run, w.Loc.Offset}]; ok {
		object, bad = at, true
	}
	return run, object, bad
}

// attribute adds the guest to the damage that has caused the loss of an object.
func (v *verify) attribute(guest string, l lostObject) {
	run, object, bad := v.damageAt(l.want) // of the copy that was tried last
	switch {
	case l.known && bad:
		for _, at := range []int{run, object} {
			if at >= 0 {
				v.hit(at, guest)
			}
		}
	case !l.known && len(v.failed) > 0:
		for _, at := range v.failed { // any of these packs may have held it
			v.hit(at, guest)
		}
	default:
		v.hitNamed(guest, fmt.Sprintf("%s %s", l.want.Kind, l.want.ID), l.cause)
	}
}

// hitNamed adds the guest to damage that no scan has found. name describes the damaged
// object if err does not.
func (v *verify) hitNamed(guest, name string, err error) {
	var d *damage.Error
	if errors.As(err, &d) {
		name = d.Object
	}
	for at := range v.report.Damage {
		if v.report.Damage[at].Object == name {
			v.hit(at, guest)
			return
		}
	}
	v.report.Damage = append(v.report.Damage, catalog.Damage{Object: name, Reason: damage.ReasonOf(err), Guests: []string{guest}})
}

func (v *verify) hit(at int, guest string) {
	d := &v.report.Damage[at]
	if i, found := slices.BinarySearch(d.Guests, guest); !found {
		d.Guests = slices.Insert(d.Guests, i, guest)
	}
}

// mark creates a mark beside each damaged pack that exists, and removes the marks of packs
// that were read and are intact: a disk that could not be read may be back.
func (v *verify) mark(ids []pack.ID) error {
	var errs []error
	for _, id := range ids {
		err := v.markPack(id)
		if err != nil && !errors.Is(err, fs.ErrExist) && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("mark %s: %w", pack.Name(id), err))
		}
	}
	return errors.Join(errs...)
}

func (v *verify) markPack(id pack.ID) error {
	switch {
	case v.bad[id]:
		v.r.Forget([]pack.ID{id})
		return v.r.Packs.MarkDamaged(id)
	case v.read(id) && !v.scans.unmarked(id):
		return v.r.Packs.MarkWhole(id)
	default:
		return nil
	}
}
