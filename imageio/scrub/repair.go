package scrub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"fermata/imageio/basefile"
	"fermata/imageio/catalog"
	"fermata/imageio/compact"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// RepairReport is what Repair found and did.
type RepairReport struct {
	Found    CheckReport // damage before the repair
	Repaired []string    // IDs of the packs that were replaced
	Left     CheckReport // damage after the repair
}

// Repair checks all checkpoints, reading all data, and repairs what it can. It replaces a
// damaged or missing pack if every object that checkpoints need from it is intact in that
// pack or in another one.
//
// Later checkpoints store the pages of a damaged pack again, so more becomes repairable with
// time. A pack of which an object is lost stays as it is, because its disk may come back.
//
// Repair may run beside everything else, and it may be killed at any step. progress is called
// with the number of checkpoints that are checked.
func Repair(ctx context.Context, r *repository.Repository, progress func(done, total int)) (RepairReport, error) {
	var report RepairReport
	err := repair(ctx, r, &report, progress)
	if err == nil && len(report.Left.Damage) == 0 { // until then, any pack may have the last copy of an object
		_, err = prune.Sweep(ctx, r)
	}
	if err != nil {
		return report, fmt.Errorf("repair: %w", err)
	}
	return report, nil
}

func repair(ctx context.Context, r *repository.Repository, report *RepairReport, progress func(done, total int)) error {
	opt := CheckOptions{ReadData: true, Progress: progress}
	err := prune.Settle(ctx, r) // killed processes may have left packs condemned
	var before *catalog.View
	if err == nil {
		before, err = r.Look(ctx, nil, nil)
	}
	if errors.Is(err, damage.ErrCorrupt) {
		// A record that cannot be read may need any pack, so none may be replaced. Only
		// report the damage.
		c, cerr := check(ctx, r, opt)
		report.Found, report.Left = c.report, c.report
		return cerr
	}
	if err != nil {
		return err
	}
	c, err := check(ctx, r, opt)
	report.Found, report.Left = c.report, c.report
	if err != nil || len(c.report.Damage) == 0 {
		return err
	}
	m := &mending{r: r, found: c, lost: map[pack.ID]bool{}, needs: map[pack.ID]*needs{}, holder: map[pack.ID]pack.ID{}}
	if err := m.plan(ctx); err != nil {
		return err
	}
	for _, id := range m.order {
		if m.lost[id] {
			continue
		}
		ok, err := m.mend(ctx, before, id)
		if errors.Is(err, basefile.ErrUnusable) {
			continue // the only other copy of a page is in a file that this machine lacks
		}
		if err != nil {
			return err
		}
		if ok {
			report.Repaired = append(report.Repaired, id.String())
		}
	}
	if len(report.Repaired) == 0 {
		return nil
	}
	if c, err = check(ctx, r, opt); err != nil {
		return err
	}
	report.Left = c.report
	return nil
}

// mending is one run of Repair.
type mending struct {
	r       *repository.Repository
	found   *checked
	healthy *tree.Reader        // finds the intact objects of all packs
	holder  map[pack.ID]pack.ID // results of Follow
	order   []pack.ID           // damaged packs, in the order in which they are replaced
	needs   map[pack.ID]*needs  // by damaged pack
	lost    map[pack.ID]bool    // packs with a needed object of which no intact copy exists
}

// needs lists the objects that checkpoints need from a damaged pack.
type needs struct {
	round   manifest.Round // a committed round that needs the pack
	present bool           // the file of the pack exists
	objects map[object.ID]object.Kind
}

// isSick reports whether the check has found damage in a pack.
func (c *checked) isSick(id pack.ID) bool {
	s := c.known[id]
	return s != nil && (s.err != nil || len(s.bad) > 0)
}

// isWhole reports whether the check has found no damage in an object of a pack.
func (c *checked) isWhole(id pack.ID, o *pack.Object) bool {
	s := c.known[id]
	if s == nil {
		return true
	}
	for _, b := range s.bad {
		if b.run != o.Run {
			continue
		}
		return b.err == nil && !slices.ContainsFunc(b.objs, func(x pack.Object) bool { return x.Offset == o.Offset })
	}
	return s.err == nil
}

// plan finds the damaged packs and the objects that checkpoints need from them.
func (m *mending) plan(ctx context.Context) error {
	files, err := m.r.Packs.List(ctx)
	if err != nil {
		return err
	}
	var all []pack.ID
	for _, f := range files {
		if f.State == packstore.Final {
			all = append(all, f.ID)
		}
	}
	// Load leaves out packs that cannot be read.
	if m.healthy, err = tree.Load(ctx, m.r.Packs, all, m.found.isWhole); err != nil {
		return err
	}
	return m.r.EachManifest(ctx, nil, func(man *manifest.Manifest) error { return m.planOne(ctx, man) })
}

// planOne adds the objects that one checkpoint needs from damaged packs.
func (m *mending) planOne(ctx context.Context, man *manifest.Manifest) error {
	ids, err := packstore.ParseIDs(man.Packs)
	if err != nil {
		return err
	}
	var sick []pack.ID
	for _, id := range ids {
		actual, known := m.holder[id]
		var err error
		if !known {
			if actual, err = m.r.Packs.Follow(id); err == nil {
				m.holder[id] = actual
			}
		}
		if err != nil && !damage.Shows(err) {
			return err
		}
		if err != nil {
			actual = id // the pack is gone
		}
		if err != nil || m.found.isSick(id) || m.found.isSick(actual) {
			sick = append(sick, actual)
			if m.needs[actual] == nil {
				m.needs[actual] = &needs{round: man.Round(), present: err == nil, objects: map[object.ID]object.Kind{}}
				m.order = append(m.order, actual)
			}
		}
	}
	if len(sick) == 0 {
		return nil
	}
	own, err := tree.Load(ctx, m.r.Packs, ids, m.found.isWhole)
	if err != nil {
		return err
	}
	contents := map[pack.ID]*tree.Reader{} // all objects in the trailers of the damaged packs
	for _, id := range sick {
		if contents[id], err = tree.Load(ctx, m.r.Packs, []pack.ID{id}, nil); err != nil {
			return err
		}
	}
	var mayRefer bool // whether the image that is being walked may depend on files
	need := func(kind object.Kind, id object.ID) {
		at, there := own.Index.Lookup(id)
		best, found := m.healthy.Index.Lookup(id)
		if there && own.FileOf(at.Pack) != nil { // a stored page must not become a reference
			there = mayRefer && (!found || m.healthy.FileOf(best.Pack) != nil)
		}
		for _, p := range sick {
			// If no trailer lists the object, each of the damaged packs may have held it.
			if _, here := contents[p].Index.Lookup(id); here || !there {
				m.needs[p].objects[id] = kind
				m.lost[p] = m.lost[p] || !found
			}
		}
	}
	return tree.EachRef(man, func(g *manifest.Guest, ref object.Ref) error {
		mayRefer = !slices.ContainsFunc(g.Objects, func(o manifest.Object) bool { return o.ID == ref.ID && !o.Kind.MayRefer() })
		need(object.KindRoot, ref.ID)
		err := m.healthy.EachObject(ctx, ref, tree.Traversal{Want: func(kind object.Kind, id object.ID) bool {
			need(kind, id)
			return false
		}})
		if errors.Is(err, damage.ErrCorrupt) { // a node is lost, so the objects below it are unknown
			for _, p := range sick {
				m.lost[p] = true
			}
			return nil
		}
		return err
	})
}

// mend replaces one damaged pack and reports whether it did.
func (m *mending) mend(ctx context.Context, before *catalog.View, id pack.ID) (bool, error) {
	c, err := compact.New(m.r, before)
	if err != nil {
		return false, err
	}
	need := m.needs[id]
	write := func() (compact.Pack, error) {
		return c.Write(need.round, func(out *compact.Output) error { return m.gather(ctx, need, out) })
	}
	if !need.present {
		return c.Restore(id, write)
	}
	err = c.Replace(ctx, []pack.ID{id}, func([]pack.ID) (compact.Pack, error) { return write() })
	return err == nil && c.Report.Compacted > 0, err
}

// gather copies the needed objects from the packs in which they are intact.
func (m *mending) gather(ctx context.Context, need *needs, out *compact.Output) error {
	var wants []tree.Want
	for id, kind := range need.objects {
		w, ok, err := m.healthy.Locate(id, kind, int64(len(wants)))
		if err != nil {
			return err
		}
		if ok {
			wants = append(wants, w)
		}
	}
	var mu sync.Mutex
	return m.healthy.Fetch(ctx, wants, func(run []byte, batch []tree.Want) error {
		mu.Lock()
		defer mu.Unlock()
		for _, w := range batch {
			if err := out.Add(need.objects[w.ID], w.ID, run[w.Loc.Offset:][:w.Loc.Length]); err != nil {
				return err
			}
		}
		return nil
	})
}
