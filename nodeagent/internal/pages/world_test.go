package pages

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"testing"

	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/imageio/vfs/crashfs"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/storage"
	"fermata/nodeagent/tier"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// checkpoint is what the model knows about a stored round.
type checkpoint struct {
	epoch    uint64
	base     uint64 // 0 unless it is transient
	contents [3]content
	refs     [3]repository.Ref
	packs    []string
	read     int64 // bytes
}

// world is a node with one guest, and a real repository and tier in memory. Its methods do what the agent does.
type world struct {
	testing.TB
	trail   []string
	fs      *crashfs.FS
	repo    *repository.Repository
	machine *machine
	guest   *Guest
	chain   *Chain

	tier       *repository.Repository
	generation uint64
	stables    map[uint64]map[tier.Object]*repository.Image

	epoch, writes uint64
	committed     []*checkpoint // that can be restored
	stable        *checkpoint   // on which transient rounds build; nil if there is none
	inPlace       bool          // a rollback in place must be possible
}

func (w *world) failf(format string, args ...any) {
	w.Helper()
	w.Logf("after %q", w.trail)
	w.Fatalf(format, args...)
}

func (w *world) check(err error) {
	if err != nil {
		w.Helper()
		w.failf("%v", err)
	}
}

func newWorld(t testing.TB) *world {
	w := &world{TB: t, fs: crashfs.New(1), machine: newMachine(), guest: NewGuest()}
	w.check(w.fs.Mkdir("/tier"))
	var err error
	w.repo, err = repository.Create(t.Context(), repository.Config{
		FS: w.fs, Dir: "/r", TierDir: "/tier", RunBytes: 2 * object.PageBytes, Workers: 1, Patience: -1,
	})
	w.check(err)
	w.incarnate()
	for range leaves {
		w.work()
	}
	return w
}

func (w *world) incarnate() {
	if w.chain != nil {
		w.chain.Close()
	}
	w.chain = &Chain{Cluster: "c", Node: "n", Tier: w, Durable: func(uint64) {}}
	w.chain.Open = func(context.Context) (*repository.Repository, error) { return w.repo, nil }
	w.tier, w.stable, w.stables = nil, nil, map[uint64]map[tier.Object]*repository.Image{}
}

func (w *world) Begin(stable *repository.Repository, t round.Transient) (*repository.Repository, func(), error) {
	if w.tier == nil || t.Base > w.generation {
		w.tier, w.generation = stable.OnTier(w.fs), t.Base
	}
	return w.tier, func() {}, nil
}

func (w *world) ForgetGone()             {}
func (w *world) SetStable(s tier.Stable) { w.stables[s.Epoch] = s.Images }

func (w *world) Stable(epoch uint64) (tier.Stable, bool) {
	return tier.Stable{Epoch: epoch, Images: w.stables[epoch]}, w.stables[epoch] != nil
}

// work lets the guest write to one leaf of its disk and of its memory, sometimes zeros.
func (w *world) work() {
	w.writes++
	for _, i := range []uint64{w.writes % 2, 2} {
		value := w.writes<<8 | i
		if (w.writes+i)%5 == 0 {
			value = 0
		}
		w.machine.blocks[i].write(int(w.writes%leaves), value)
	}
}

func (w *world) transient() round.Options {
	if w.stable == nil {
		return round.Options{Transient: round.Transient{Base: w.epoch + 1, Partner: "p"}}
	}
	return round.Options{Transient: round.Transient{Base: w.stable.epoch, Partner: "p"}}
}

// store runs a round until its images are durable.
func (w *world) store(o round.Options) (k *checkpoint, err error) {
	ctx, m := w.Context(), w.machine
	w.epoch++
	r, err := w.chain.Begin(ctx, w.repo, w.epoch, o)
	if err != nil {
		return nil, err
	}
	defer func() { w.check(r.Release()) }()
	d, err := r.Borrow(ctx, "g", w.guest)
	if err != nil {
		return nil, err
	}
	if o.Mode != round.ModeStop {
		_, err = d.Track(ctx, m.start)
		w.check(err)
		_, err = d.Arm(ctx)
		w.check(err)
	}
	k = &checkpoint{epoch: w.epoch, base: o.Transient.Base, contents: m.contents()}
	for i := range m.blocks {
		b, way := &m.blocks[i], Live
		c := b.cut(m.full || b.Kind != storage.KindMemory || o.Mode == round.ModeStop)
		var src repository.Source = source{c}
		if o.Mode == round.ModeStop {
			way, src = Copied, repository.SectionOf(src, 0, size, src.Data())
		}
		image, err := d.Put(ctx, way, capture.Object{Kind: b.Kind, Name: b.Name, Source: src}, repository.PutOptions{})
		if err == nil && way == Live {
			err = d.Seal(ctx, c)
		}
		if err != nil {
			return nil, err
		}
		k.refs[i], k.read = image.Ref, k.read+image.Stats.ChangedBytes
	}
	result, err := r.Finish(ctx)
	k.packs = result.Packs
	return k, err
}

// checkpoint commits a round. It returns nil for a transient round that has nothing to build on.
func (w *world) checkpoint(o round.Options) *checkpoint {
	k, err := w.store(o)
	if o.IsTransient() && w.stable == nil {
		if fault.ClassOf(err) != fault.Mismatch {
			w.failf("a transient round without a stable one: %v", err)
		}
		return nil
	}
	w.check(err)
	w.work() // before the outcome arrives
	w.check(w.chain.Commit(w.Context(), k.epoch))
	w.committed, w.inPlace = append(w.committed, k), w.inPlace || o.Mode != round.ModeStop
	if !o.IsTransient() {
		w.stable = k
	}
	ids, err := packstore.ParseIDs(k.packs)
	w.check(err)
	for _, id := range ids {
		if id.Transient() && !o.IsTransient() || !id.Transient() && !slices.Contains(w.stable.packs, id.String()) {
			w.failf("checkpoint %d needs %s, which nobody keeps for it", k.epoch, pack.Name(id))
		}
	}
	return k
}

// abort lets one round fail halfway, and stores another whose outcome never arrives. Neither may change anything.
func (w *world) abort(o round.Options) {
	m := w.machine
	state := func() [3]marks {
		return [...]marks{m.blocks[0].written(), m.blocks[1].written(), m.blocks[2].written()}
	}
	bases, written, stable := maps.Clone(w.guest.bases), state(), w.chain.stable
	m.blocks[2].broken = true
	if _, err := w.store(o); !errors.Is(err, errBroken) {
		w.failf("a round that cannot read the disk: %v", err)
	}
	w.chain.Abort()
	m.blocks[2].broken = false
	_, err := w.store(o)
	w.check(err)
	if w.inPlace && (!maps.Equal(bases, w.guest.bases) || written != state()) || stable != w.chain.stable {
		w.failf("an aborted round has changed what is known")
	}
}

func (w *world) reader(packs []string) *repository.Reader {
	reader, err := w.repo.NewGuidedReader(packs)
	w.check(err)
	return reader
}

// drain makes a transient checkpoint stable.
func (w *world) drain(k *checkpoint) {
	writer, err := w.repo.NewWriter(repository.WriterConfig{Cluster: "c", Epoch: k.epoch, Node: "n"})
	w.check(err)
	images, reader := map[tier.Object]*repository.Image{}, w.reader(k.packs)
	for i, b := range w.machine.blocks {
		c := &cut{content: w.read(reader, k.refs[i]), taken: marks{true, true, true}}
		at := tier.Object{Guest: "g", Kind: b.Kind, Name: b.Name}
		images[at], err = writer.PutImage(w.Context(), source{c}, repository.PutOptions{})
		w.check(err)
	}
	result, err := writer.Finish(w.Context())
	w.check(err)
	k.base, k.packs, w.stables[k.epoch], w.stable = 0, result.Packs, images, k
}

func (w *world) read(reader *repository.Reader, ref repository.Ref) (c content) {
	image, err := reader.Open(w.Context(), ref)
	w.check(err)
	for i := range c {
		var number [8]byte
		_, err := image.ReadAt(w.Context(), number[:], int64(i)*object.LeafBytes)
		w.check(err)
		c[i] = binary.LittleEndian.Uint64(number[:])
	}
	return c
}

// verify reads a checkpoint from the packs that it names.
func (w *world) verify(k *checkpoint) {
	reader := w.reader(k.packs)
	for i, ref := range k.refs {
		if got := w.read(reader, ref); got != k.contents[i] {
			w.failf("checkpoint %d has %x in object %d, want %x", k.epoch, got, i, k.contents[i])
		}
	}
}

// restart restores a checkpoint into a new machine.
func (w *world) restart(k *checkpoint) {
	w.check(w.guest.Close())
	w.machine, w.guest, w.inPlace = newMachine(), NewGuest(), true
	w.check(w.guest.Track(w.Context(), w.machine))
	for i := range w.machine.blocks {
		b := &w.machine.blocks[i]
		b.content = k.contents[i]
		b.rebase()
		w.check(w.guest.Restored(w.Context(), b.Object, Origin{Ref: k.refs[i], Packs: k.packs}))
	}
	w.search(k)
}

func (w *world) search(k *checkpoint) {
	w.incarnate()
	w.chain.Search(w.Context(), Restart{
		Guests: []*Guest{w.guest}, Packs: k.packs, Failed: func(error) {},
	})
}

// rollBack puts back only what the Guest says may differ. The result must be the checkpoint.
func (w *world) rollBack(k *checkpoint) {
	known, err := w.guest.Know(w.Context(), []string{"2"})
	if (err == nil) != w.inPlace {
		w.failf("in place: %v, want possible = %t", err, w.inPlace)
	}
	if err != nil {
		w.restart(k)
		return
	}
	targets, reader := map[Object]Origin{}, w.reader(k.packs)
	var differs [3]marks
	for i, b := range w.machine.blocks {
		from, to := known.Origins[b.Object], Origin{Ref: k.refs[i], Packs: k.packs}
		to.Leaves, err = reader.Leaves(w.Context(), to.Ref)
		w.check(err)
		if from.Leaves == nil {
			if from.Leaves, err = w.reader(from.Packs).Leaves(w.Context(), from.Ref); err != nil {
				w.restart(k) // its packs were deleted
				return
			}
		}
		w.check(repository.CheckLeaves(from.Ref, from.Leaves))
		for n := range leaves {
			differs[i][n] = b.written()[n] || from.Leaves[n] != to.Leaves[n]
		}
		targets[b.Object] = to
	}
	w.check(known.PutBack(w.Context(), targets, func(Tracker) error {
		for i := range differs {
			for n, put := range differs[i] {
				if put {
					w.machine.blocks[i].write(n, k.contents[i][n])
				}
			}
		}
		w.machine.blocks[2].rebase()
		return nil
	}))
	if got := w.machine.contents(); got != k.contents {
		w.failf("the guest has %x after a rollback to %d, want %x", got, k.epoch, k.contents)
	}
	w.search(k)
}

// lose deletes a stable pack, and with it the checkpoints that need it.
func (w *world) lose(name string) {
	id, err := pack.ParseID(name)
	w.check(err)
	w.check(w.fs.Remove("/r/packs/" + name[:2] + "/" + packstore.FinalName(id)))
	w.committed = slices.DeleteFunc(w.committed, func(k *checkpoint) bool { return slices.Contains(k.packs, name) })
}
