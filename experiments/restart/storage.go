package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/peer"
	"fermata/experiments/printed"
	"fermata/imageio/vfs"
	"fermata/protocol/api"
)

// The arms of the part storage. An arm of Fermata or QEMU may have a suffix.
const (
	armWrite   = "direct write"
	armRead    = "direct read"
	armFirst   = "first checkpoint"
	armSave    = "mapped-ram: save"
	armLoad    = "mapped-ram: load"
	oneWorker  = ", one worker"
	withDirect = ", direct-io"
	processor  = ", processor"
)

// storage is the state of the part storage. Its times are in seconds for each GiB of ballast: bytes that neither
// compress nor repeat. Fermata and QEMU also move the guest's kernel and programs in that time.
type storage struct {
	series
	bytes int64 // of the ballast
	peers peers
}

// node is a lab whose stopped guest has one checkpoint.
type node struct {
	rig
	suffix     string
	checkpoint string
}

// newStorage also returns the guest to measure.
func newStorage(s series) (storage, guests.Cluster) {
	app := filled(1, s.mib)
	// The guest hardly writes, so that it leaves the processors to the agent, as QEMU's paused one does.
	app.Writer.Rate, app.Writer.Step, app.Writer.Every = 0.5, 20*time.Millisecond, 20*time.Millisecond
	return storage{series: s, bytes: int64(app.Writer.BallastMiB) << 20}, app
}

func measureStorage(ctx context.Context, o options, doc *document) error {
	mib := o.sizesMiB[0]
	s, app := newStorage(series{doc, "storage", mib})
	withNode := func(suffix string, prefix []string, use func(*node) error) error {
		lab, err := labrun.NewScratchOf(ctx, o.scratch, name, 1, func(l *labrun.Lab) {
			l.Args, l.Prefix = append(l.Args, "--node-memory", "16384"), append(l.Prefix, prefix...)
			if o.fermata != "" {
				l.Fermata = o.fermata
			}
		})
		if err != nil {
			return err
		}
		n := &node{rig: rig{lab, o.guestDir}, suffix: suffix}
		s.note("storage: filling the memory of a guest")
		var meanwhile func() error
		if suffix == "" && o.newer != "" {
			s.peers = newPeers(n.rig, filepath.Join(n.Dir, "peer"), mib, app, o.newer)
			meanwhile = func() error { return s.preparePeer(ctx) }
		}
		if n.checkpoint, err = n.prepare(ctx, name, mib, app, meanwhile); err == nil {
			err = use(n)
		}
		return errors.Join(err, lab.End())
	}
	err := withNode("", nil, func(all *node) error {
		return withNode(oneWorker, []string{"env", "GOMAXPROCS=1"}, func(one *node) error {
			for i := range o.n {
				s.note("storage: round %d of %d", i+1, o.n)
				steps := []step{s.plain(filepath.Join(all.Dir, "plain")), s.cycle(all), s.cycle(one)}
				if o.newer != "" {
					steps = append(steps, s.mapped(""), s.mapped(withDirect))
				}
				if err := inOrder(ctx, steps...); err != nil {
					return err
				}
			}
			return nil
		})
	})
	if err == nil {
		s.goals(armFirst, armWrite, armSave)
		s.goals(armEager, armRead, armLoad)
	}
	return err
}

func (s storage) goals(arm, plain, qemu string) {
	s.atMost(arm+" over "+plain, 2, s.median(arm)/s.median(plain))
	s.atMost(arm+processor+", s/GiB", 1, s.median(arm+processor))
	s.atMost(arm+" over the same with one worker", 1/1.8, s.median(arm)/s.median(arm+oneWorker))
	if s.find(qemu) >= 0 {
		s.atMost(arm+" over the faster "+qemu, 1, s.median(arm)/min(s.median(qemu), s.median(qemu+withDirect)))
	}
}

func (s storage) perGiB(arm string, d time.Duration) {
	s.add(arm, "s/GiB", d.Seconds()*(1<<30)/float64(s.bytes))
}

func (s storage) rated(arm string, f step) step {
	return func(ctx context.Context) error {
		begun := time.Now()
		err := f(ctx)
		s.perGiB(arm, time.Since(begun))
		return err
	}
}

// costed is rated, and also measures the processor time of the agent.
func (s storage) costed(n *node, arm string, f step) step {
	return func(ctx context.Context) error {
		pid, err := n.AgentPID("n1")
		if err != nil {
			return err
		}
		before, err := labrun.CPUTime([]int{pid})
		if err := errors.Join(err, s.rated(arm+n.suffix, f)(ctx)); err != nil {
			return err
		}
		after, err := labrun.CPUTime([]int{pid})
		s.perGiB(arm+n.suffix+processor, after-before)
		return err
	}
}

// cycle restarts the guest from the disk, empties the repository, and takes a new checkpoint. With all workers, a lazy
// restart follows, which finds in the page cache only what the checkpoint has left there.
func (s storage) cycle(n *node) step {
	return func(ctx context.Context) error {
		stop := []step{n.do("cluster", "stop", name), pause(settle)}
		steps := append([]step{
			evict(filepath.Join(n.Dir, "repository")),
			s.costed(n, armEager, n.back(name, 1, api.WayEager, "restart", name, "--eager")),
			n.empty, s.costed(n, armFirst, s.first(n)),
		}, stop...)
		if n.suffix == "" {
			steps = append(append(steps, s.timed(armLazy, n.back(name, 1, api.WayLazy, "restart", name, "--lazy"))), stop...)
		}
		return inOrder(ctx, steps...)
	}
}

// empty empties the repository.
func (n *node) empty(ctx context.Context) error {
	return inOrder(ctx, n.do("checkpoints", "delete", n.checkpoint, "--yes"), n.do("repo", "prune", "--yes"),
		pause(settle))
}

// first takes a checkpoint into the empty repository.
func (s storage) first(n *node) step {
	return func(ctx context.Context) error {
		var taken printed.Checkpoint
		err := n.Command(ctx, io.Discard, &taken, "checkpoint", name, "--full", "-o", "json")
		if n.checkpoint = taken.ID; err == nil && int64(taken.StoredBytes) < s.bytes {
			err = fmt.Errorf("%s has stored %d bytes, less than the ballast of %d", taken.ID, taken.StoredBytes, s.bytes)
		}
		return err
	}
}

// plain writes and reads as many bytes as the ballast has, in the fastest way that we know: from one huge page.
func (s storage) plain(path string) step {
	return func(ctx context.Context) error {
		f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR|unix.O_DIRECT, 0o600)
		if err != nil {
			return fmt.Errorf("-dir must allow direct I/O: %w", err)
		}
		buffer := vfs.NewBuffer()[:]
		_, _ = rand.Read(buffer) // never fails
		all := func(transfer func([]byte, int64) (int, error), end func() error) step {
			return func(context.Context) error {
				for off := int64(0); off < s.bytes; off += vfs.BufferBytes {
					if _, err := transfer(buffer, off); err != nil {
						return err
					}
				}
				return end()
			}
		}
		err = inOrder(ctx, s.rated(armWrite, all(f.WriteAt, f.Sync)), s.rated(armRead, all(f.ReadAt, ctx.Err)))
		return errors.Join(err, f.Close(), os.Remove(path))
	}
}

func (s storage) preparePeer(ctx context.Context) error {
	if err := os.Mkdir(s.peers.dir, 0o700); err != nil {
		return err
	}
	return s.peers.with(ctx, s.peers.newer, nil, func(g *peer.Guest) error {
		if err := errors.Join(g.UseDirectIO(ctx), awaitLine(ctx, g.Console)); err != nil {
			return err
		}
		return g.SaveMapped(ctx, s.peers.mapped())
	})
}

// mapped is cycle for QEMU, which keeps its guest paused while it saves.
func (s storage) mapped(suffix string) step {
	return func(ctx context.Context) error {
		image := s.peers.mapped()
		if err := evict(image)(ctx); err != nil {
			return err
		}
		begun := time.Now()
		return s.peers.with(ctx, s.peers.newer, []string{"-incoming", "defer"}, func(g *peer.Guest) error {
			if suffix == withDirect {
				if err := g.UseDirectIO(ctx); err != nil {
					return err
				}
			}
			if err := g.LoadMapped(ctx, image); err != nil {
				return err
			}
			if err := awaitLine(ctx, g.Console); err != nil {
				return err
			}
			s.perGiB(armLoad+suffix, time.Since(begun))
			return inOrder(ctx, func(context.Context) error { return os.Remove(image) }, pause(settle),
				s.rated(armSave+suffix, func(ctx context.Context) error {
					return errors.Join(g.SaveMapped(ctx, image), withFile(image, (*os.File).Sync))
				}))
		})
	}
}

// evict removes a file, or all files below a directory, from the page cache.
func evict(path string) step {
	return eachFile(path, func(f *os.File) error {
		return errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	})
}

func eachFile(path string, use func(*os.File) error) step {
	return func(context.Context) error {
		return filepath.WalkDir(path, func(path string, d fs.DirEntry, err error) error {
			if err == nil && d.Type().IsRegular() {
				err = withFile(path, use)
			}
			if errors.Is(err, fs.ErrNotExist) { // the coordinator has tidied up
				return nil
			}
			return err
		})
	}
}

func withFile(path string, use func(*os.File) error) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(use(f), f.Close())
}
