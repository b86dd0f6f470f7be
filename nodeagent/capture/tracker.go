package capture

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"fermata/internal/threshold"
	"fermata/vmm"
	"fermata/vmm/uffd"
)

const (
	// trackStep is how many bytes a fault opens while no cut is near. With a larger step there are
	// fewer faults, but the next cut has to read more.
	trackStep = 2 << 20

	// captureStep is how many bytes a fault opens from Arm until the sweep has ended. Each byte
	// then costs memory or a longer pause. More than one page is opened because most guests
	// continue to write nearby. Steps grow from this size; see stepAt.
	captureStep = 16 << 10

	// hotBytes bounds how many bytes a cut copies during the pause. It copies units that were
	// written shortly before, because the guest will probably write to them again soon. Copying 4
	// KiB takes about one microsecond, a fault ten.
	hotBytes = 2 << 20

	// warmBytes is how much memory Arm prepares for pre-images.
	warmBytes = 16 << 20

	// wakeTime is what a fault takes outside its handler: the two threads wake each other, and the writer retries.
	wakeTime = 20 * time.Microsecond
)

// Block is one block of guest memory.
type Block struct {
	Name    string
	File    *os.File // memory file, open for reading; the Tracker owns it
	Offset  int64    // offset of the block in File, in bytes
	Size    int64    // size in bytes; whole pages
	Addr    uint64   // address of the block in the process; 0 if the Tracker has to find the mapping of File
	Private bool     // the block is a private mapping of a file, and File is the memory of the process

	// Joinable says that the block is anonymous memory that is to get huge pages; see Tracker.Join.
	Joinable bool
}

// Tracker knows which memory of a guest was written since the last checkpoint, and takes cuts of
// the memory: see Snapshot. It write-protects the guest's pages from outside the guest's process
// (package uffd). The first write to a page is then a fault, which the Tracker handles. If the
// Tracker's own process dies, the kernel removes the protection and the guest keeps running.
//
//	Track ── Arm ── (Study) ── Rearm ── Fix ── (sweep) ── Keep ─┐
//	          ▲                  the guest is paused            │
//	          └─────────────────────────────────────────────────┘
//
// The kernel can drop the protection of a page without notice; see protection.go.
//
// Only Snapshot.Keep makes the Tracker forget what was written. If a checkpoint fails, the next one just
// has to read more.
//
// Lock order (outermost first): Tracker.serving, then chunk.mu, then spiller.mu, then Tracker.mu, Snapshot.mu or
// pool.mu, then Budget.mu. Only one chunk is locked at a time.
//
// Concurrency: only one goroutine at a time may call Arm, Study, Rearm, Snapshot, Disarm and Close. Faults are
// handled concurrently.
type Tracker struct {
	fd      *uffd.FD      // immutable
	faults  faultSource   // fd, or relay; immutable
	relay   Relay         // nil unless the memory was still arriving when tracking began; immutable
	pid     int           // immutable
	budget  *Budget       // immutable
	regions []*region     // immutable
	stripes []*stripe     // the slice is immutable
	served  chan error    // gets the error of closing fd, and is closed, when no more faults are handled
	ahead   chan aheadJob // chunks to save in the background; closed when no more faults are handled
	closing sync.Once

	fetches sync.WaitGroup // see admitOnArrival

	cut   atomic.Pointer[Snapshot] // newest cut; nil before the first
	cuts  atomic.Uint64            // number of cuts so far
	armed atomic.Bool              // a cut is near, so that faults open only captureStep
	fine  atomic.Bool              // see SetFine
	lossy atomic.Bool              // a cut has found memory without its protection
	arms  atomic.Uint64            // number of calls of Arm so far

	done, toDo atomic.Int64 // see Progress
	faultWait  atomic.Int64 // see TakeFaultWait; in nanoseconds

	// serving is held for reading while a fault is handled. A cut holds it for writing while it
	// becomes the newest one.
	serving sync.RWMutex

	// Owned by the goroutine that calls Arm and Snapshot:
	base   uint64     // number of the cut that is the baseline, or 0
	hidden Hidden     // hidden memory of that cut
	full   bool       // the next cut takes all memory
	pool   *pool      // pre-images of the next cut; nil before Arm
	spare  []chunkRef // buffer for the next takeOpen

	// Owned by the same goroutine; see hot.go:
	leastHot  int64         // the constant, except in tests
	protected int64         // bytes that the last Arm has protected, in whole chunks
	inPause   time.Duration // how long the next cut may copy the hot working set; 0: it does not
	final     bool          // see SetFinal
	known     knownSet      // see known.go

	// Owned by the same goroutine; see huge.go:
	mendTime time.Duration // the constant, except in tests
	toMend   []chunkRef    // split huge pages for which no Arm has had time yet

	mu   sync.Mutex
	open []chunkRef // chunks that may have open units; guarded by mu
	err  error      // why tracking has ended; guarded by mu

	loose []chunkRef // see noteLoose; guarded by mu
}

// chunkRef refers to a chunk of a region.
type chunkRef struct {
	region *region
	index  int
}

func (ref chunkRef) chunk() *chunk { return &ref.region.chunks[ref.index] }

// Track creates a Tracker for blocks of a process's memory, and starts to handle the process's
// write faults. Memory is not protected before Arm.
//
// On error it has closed the blocks' files. The error is vmm.ErrUntrackable, with the reason, if
// the memory cannot be tracked.
func (b *Budget) Track(ctx context.Context, p uffd.Process, blocks []Block) (_ *Tracker, err error) {
	defer func() {
		if err != nil {
			for _, bl := range blocks {
				err = errors.Join(err, bl.File.Close())
			}
		}
	}()
	var regions []*region
	for _, bl := range blocks {
		r, err := locate(p.PID, bl)
		if err == nil && r.anonymous {
			err = r.readFrom(p.PID)
		}
		if err != nil {
			return nil, fmt.Errorf("memory %s: %w", bl.Name, err)
		}
		regions = append(regions, r)
	}
	fd, err := uffd.Take(ctx, p)
	if err != nil {
		return nil, err
	}
	for _, r := range regions {
		if err := fd.Register(uffd.Range{Addr: r.addr, Len: uint64(r.size)}); err != nil {
			return nil, errors.Join(fmt.Errorf("memory %s: %w", r.name, err), fd.Close())
		}
	}
	t := b.newTracker(fd, regions)
	t.pid = p.PID
	t.start()
	return t, nil
}

func (b *Budget) newTracker(fd *uffd.FD, regions []*region) *Tracker {
	t := &Tracker{fd: fd, faults: fd, budget: b, regions: regions, served: make(chan error, 1)}
	t.ahead, t.mendTime = make(chan aheadJob, aheadQueue), mendTime
	t.leastHot = threshold.Choose[int64](leastHot, 2*chunkBytes)
	t.stripes = stripesOf(regions, threshold.Choose(stripeChunks, 3))
	chunks := 0
	for _, r := range regions {
		chunks += len(r.chunks)
	}
	// Allocated here, so that neither faults nor cuts have to allocate.
	t.open, t.spare = make([]chunkRef, 0, chunks), make([]chunkRef, 0, chunks)
	return t
}

// start begins to handle faults.
func (t *Tracker) start() {
	go func() {
		defer close(t.served)
		var savers sync.WaitGroup
		for range t.fd.Threads() {
			savers.Go(t.saveAhead)
		}
		if err := t.faults.Serve(t.serve); err != nil {
			t.fail(fmt.Errorf("serve write faults: %w", err))
		}
		close(t.ahead)
		savers.Wait()
		t.fetches.Wait()
		t.served <- t.faults.Close() // removes the protection
	}()
}

// locate finds the address of a block in a process.
func locate(pid int, b Block) (*region, error) {
	fi, err := b.File.Stat()
	if err != nil {
		return nil, err
	}
	if b.Addr != 0 {
		// If the caller's address is wrong, its registration fails.
		m := uffd.Mapping{Range: uffd.Range{Addr: b.Addr, Len: uint64(b.Size)}, PageBytes: uffd.PageBytes(fi)}
		return regionOf(b, m)
	}
	maps, err := uffd.Mappings(pid, fi)
	if err != nil {
		return nil, err
	}
	if len(maps) != 1 || maps[0].Offset != 0 || maps[0].Len < uint64(b.Size) || !maps[0].Shared {
		return nil, fmt.Errorf("%w: process %d must map the whole file exactly once, and shared (%d mappings found)", vmm.ErrUntrackable, pid, len(maps))
	}
	return regionOf(b, maps[0])
}

func regionOf(b Block, m uffd.Mapping) (*region, error) {
	if unit := int64(m.PageBytes); unit > chunkBytes || b.Size%unit != 0 {
		return nil, fmt.Errorf("%w: its pages have %d bytes, but at most %d are supported", vmm.ErrUntrackable, unit, chunkBytes)
	}
	return newRegion(b, m), nil
}

// Err returns why tracking has ended, or nil if it has not.
func (t *Tracker) Err() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.err
}

// Held returns what a watchdog needs to remove the protection if this process hangs: the number of
// the userfaultfd and the protected ranges (see uffd.Revoke).
func (t *Tracker) Held() (fd int, ranges []uffd.Range) {
	for _, r := range t.regions {
		ranges = append(ranges, uffd.Range{Addr: r.addr, Len: uint64(r.size)})
	}
	return t.fd.Number(), ranges
}

// Check returns an error if tracking has ended, or if the watchdog has removed the protection, so
// that writes went unnoticed. To find out, it may protect one page of each block, which costs the
// guest one fault.
func (t *Tracker) Check() error {
	if err := t.Err(); err != nil {
		return err
	}
	if t.relay != nil {
		if err := t.relay.Check(); err != nil {
			t.fail(err)
			return err
		}
	}
	for _, r := range t.regions {
		if err := t.checkRegistered(r); err != nil {
			err = fmt.Errorf("memory %s: %w", r.name, err)
			t.fail(err)
			return err
		}
	}
	return nil
}

// fail ends tracking. The protection is removed, and the guest keeps running. fail does not wait
// for that, because a fault handler may have called it.
func (t *Tracker) fail(err error) {
	t.mu.Lock()
	first := t.err == nil
	if first {
		t.err = err
	}
	t.mu.Unlock()
	if !first {
		return
	}
	if c := t.cut.Load(); c != nil {
		c.end(err)
	}
	t.faults.Stop()
}

// SetFinal says whether the guest stays paused after the next cuts. These then copy nothing to spare it faults.
//
// Concurrency: as for Arm.
func (t *Tracker) SetFinal(final bool) { t.final = final }

// Arm protects all open memory while the guest runs, so that a cut soon afterwards has little to
// do. If full is set, the cut takes all memory, not only what was written since the last cut that
// was kept. If no cut was kept, it always takes all memory.
//
// The first time, its cost is proportional to the memory, and it uses several processors if the guest is
// large. If it is interrupted, the next call continues from there. Later, its cost is proportional to what
// was written, except that it reads the page tables of anonymous memory.
//
// On error either ctx or the tracking has ended. Err tells them apart.
func (t *Tracker) Arm(ctx context.Context, full bool) error {
	if err := t.Check(); err != nil {
		return err
	}
	if t.pool == nil {
		t.pool = newPool(t.budget, t.unit())
	}
	switch {
	case t.final:
	case t.fine.Load():
		t.pool.warm(hotBytes)
	default:
		t.pool.warm(warmBytes)
	}
	t.full = full || t.base == 0
	t.arms.Add(1)
	t.inPause = 0
	t.countWork()
	if err := t.openExposed(ctx); err != nil {
		return err
	}
	if err := t.protectRest(ctx); err != nil {
		return err
	}
	if err := t.mendHugePages(ctx); err != nil {
		return err
	}
	t.leaveKnownOpen()
	t.armed.Store(true)
	if err := t.protectOpen(ctx); err != nil {
		return err
	}
	if !t.full {
		return nil
	}
	// This must follow the protection: a write that fills a hole from now on is noticed.
	for _, r := range t.regions {
		if err := r.findData(); err != nil {
			return err
		}
	}
	return nil
}

// countWork starts the progress of Arm.
func (t *Tracker) countWork() {
	t.mu.Lock()
	protect, check := len(t.open), 0
	t.mu.Unlock()
	for _, s := range t.stripes {
		if protect += s.end - s.protected; t.mayBeExposed(s.region) {
			check += s.protected - s.begin
		}
	}
	t.protected = int64(protect) * chunkBytes
	t.done.Store(0)
	t.toDo.Store(int64(protect+check) * chunkBytes)
}

// Progress returns how many bytes the last Arm and Study have handled, and how many they have to. Both grow with
// what the guest writes meanwhile. Any goroutine may call it.
func (t *Tracker) Progress() (done, total int64) {
	done = t.done.Load()
	return done, max(done, t.toDo.Load())
}

// TakeFaultWait returns an estimate of how long all threads of the guest together have waited in write faults
// since the last call. Any goroutine may call it.
func (t *Tracker) TakeFaultWait() time.Duration { return time.Duration(t.faultWait.Swap(0)) }

// unit returns the largest unit of all regions, because a slot must have room for each unit.
func (t *Tracker) unit() int64 {
	unit := int64(pageBytes)
	for _, r := range t.regions {
		unit = max(unit, r.unit)
	}
	return unit
}

// Rearm protects again what was written since Arm, if that is more than a cut copies during the
// pause. It is called just before the cut, while the guest still runs.
func (t *Tracker) Rearm(ctx context.Context) error {
	if err := t.Err(); err != nil {
		return err
	}
	if t.openBytes() <= hotBytes {
		return nil
	}
	return t.protectOpen(ctx)
}

func (t *Tracker) openBytes() (n int64) {
	for _, ref := range t.openChunks() {
		ch := ref.chunk()
		ch.mu.Lock()
		if !t.staysOpen(ch) {
			n += int64(ch.open.count()) * ref.region.unit
		}
		ch.mu.Unlock()
	}
	return n
}

// protectOpen protects the open units of all chunks, except those that the next cut copies. Like eachStripe, it uses
// all processors only if there are very many.
func (t *Tracker) protectOpen(ctx context.Context) error {
	refs := t.takeOpen()
	threads := max(min(len(refs)/stripeChunks+1, runtime.GOMAXPROCS(0)-1), 1)
	err := eachChunk(refs, threads, func(ref chunkRef, ch *chunk) error {
		if ctx.Err() != nil || t.staysOpen(ch) {
			t.list(ref) // keep this chunk for the next call
			return nil
		}
		t.done.Add(chunkBytes)
		return t.protectUnits(ref, ch)
	})
	if err != nil {
		t.fail(err) // it is not known any more which units are protected
		return err
	}
	return context.Cause(ctx)
}

// protectUnits protects all open units of a chunk.
//
// Preconditions: the chunk is locked and not in Tracker.open.
func (t *Tracker) protectUnits(ref chunkRef, ch *chunk) error {
	ch.listed = false
	return t.shut(ref, ch)
}

// shut is protectUnits for a chunk that may stay in Tracker.open.
func (t *Tracker) shut(ref chunkRef, ch *chunk) error {
	for first, n := range ch.open.runs() {
		if err := t.protect(ref, first, n); err != nil {
			return err
		}
	}
	ch.open = bitmap{}
	return nil
}

// takeOpen empties the list of chunks with open units and returns them. The slice is valid until
// the next call.
func (t *Tracker) takeOpen() []chunkRef {
	t.mu.Lock()
	defer t.mu.Unlock()
	refs := t.open
	t.open, t.spare = t.spare[:0], refs
	return refs
}

// openChunks returns the chunks that may have open units.
func (t *Tracker) openChunks() []chunkRef {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.open)
}

// list adds a chunk to the list of chunks with open units.
func (t *Tracker) list(ref chunkRef) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.open = append(t.open, ref)
}

// Disarm frees what Arm has prepared, because there will be no cut. It is idempotent.
func (t *Tracker) Disarm() error {
	t.armed.Store(false)
	t.inPause = 0
	if t.pool != nil {
		t.pool.close()
		t.pool = nil
	}
	return nil
}

// Close ends tracking and removes all protection. The guest keeps running, but a cut that is still
// being swept fails. Close is idempotent.
func (t *Tracker) Close() (err error) {
	t.closing.Do(func() {
		t.fail(errors.New("tracking was ended"))
		err = errors.Join(<-t.served, t.Disarm())
		for _, r := range t.regions {
			err = errors.Join(err, r.file.Close(), r.holes.close())
		}
	})
	return err
}

// serve handles faults.
func (t *Tracker) serve(faults []uffd.Fault) {
	begun := time.Now()
	for _, f := range faults {
		if err := t.fault(f.Addr, begun); err != nil {
			t.fail(err)
			return
		}
		t.faultWait.Add(int64(time.Since(begun) + wakeTime))
	}
}

func (t *Tracker) fault(addr uint64, begun time.Time) error {
	for _, r := range t.regions {
		if addr < r.addr || addr-r.addr >= uint64(r.size) {
			continue
		}
		off := int64(addr - r.addr)
		t.serving.RLock()
		defer t.serving.RUnlock()
		return t.write(chunkRef{r, int(off / chunkBytes)}, int(off%chunkBytes/r.unit), begun)
	}
	return fmt.Errorf("write fault at %#x, which is not guest memory", addr)
}

// write handles a write fault of a unit: it opens the unit, or blocks the writer until the sweep
// reaches it.
func (t *Tracker) write(ref chunkRef, unit int, begun time.Time) error {
	ch := ref.chunk()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for first, n := range ch.open.runs() {
		if unit >= first && unit < first+n { // a fault nearby has opened it already, or its page has arrived since
			return t.unprotect(ref, first, n)
		}
	}
	var first, n int
	c := t.cut.Load()
	switch {
	case c != nil && ch.meet(c):
		c.faults.Add(1)
		var err error
		arrived := ref.region.has(ref.region.chunkExtent(ref.index))
		first, n, err = c.saveStep(ref, ch, unit)
		if errors.Is(err, ErrOverBudget) {
			if !arrived && ch.blocked.empty() {
				t.fetches.Go(func() { c.admitOnArrival(ref) })
			}
			ch.blocked.set(unit)
			c.block(ref, begun)
			t.budget.spiller.noteBlocked()
			return nil
		}
		if err != nil {
			return err
		}
	case t.armed.Load() || t.fine.Load():
		s := t.stepAt(ref, ch, unit, ch.hot == t.arms.Load())
		if first, n = s.first, s.n; s.whole {
			first, n = 0, ref.region.unitCount(ref.index)
		}
	default:
		first, n = ref.region.around(ref.index, unit, trackStep)
		if c != nil && !c.ended.Load() && unit == 0 && ref.region.isWide(ref.index-1) {
			ch.costly = c.number // a sequential writer, which the sweep has only just beaten
		}
	}
	if c != nil {
		if err := c.verify(ref, ch, first, n); err != nil { // once the units are open, a loss does not show
			return err
		}
	}
	if err := t.openForWriter(ref, ch, first, n); err != nil {
		return err
	}
	if c != nil && !c.ended.Load() {
		c.waited(time.Since(begun))
	}
	return nil
}

// openUnits lets the guest write to units of a chunk.
//
// Preconditions: the chunk is locked, and has met the newest cut.
func (t *Tracker) openUnits(ref chunkRef, ch *chunk, first, n int) error {
	ch.open.add(first, n)
	ch.opens++
	t.noteLoose(ref, ch)
	ch.wide.Store(ch.open.count() == ref.region.unitCount(ref.index))
	ch.mark(t.cuts.Load()+1, &ch.open)
	if !ch.listed {
		ch.listed = true
		t.list(ref)
	}
	return t.unprotect(ref, first, n)
}

func (t *Tracker) unprotect(ref chunkRef, first, n int) error {
	ref.notePartial(n)
	if err := t.fd.Unprotect(ref.region.units(ref.index, first, n)); err != nil {
		return fmt.Errorf("open memory %s: %w", ref.region.name, err)
	}
	return nil
}
