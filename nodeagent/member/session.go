package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/imageio/basefile"
	"fermata/imageio/extent"
	"fermata/imageio/overlap"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/consolelog"
	"fermata/nodeagent/internal/crew"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/sentry"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/vmm"
	"fermata/vmm/qemu/devstate"
	"fermata/vmm/uffd"
)

// session is the state of one round on this node, including everything that it has saved so far.
// The steps that advance the round are methods of its phases; see phase.
//
// Concurrency: only one step runs at a time. In a step, each guest has its own goroutine, which
// only accesses its own guestCut.
type session struct {
	storedBases map[repository.Ref]storedBase // the worker's

	node    *Node
	cluster *guest.Cluster
	epoch   uint64
	options round.Options
	budget  time.Duration // how long a guest may be paused
	pages   *pages.Round
	scratch int64  // disk space reserved for the guests' disks, in bytes
	endCut  func() // ends the cut in the data plane, if one has begun
	plane   string // incarnation of the data plane that had the guests when the round began
	between step   // step to which time between other steps counts: stepChannels in a barrier cut, else stepOther
	guests  []*guestCut
	arrival arrival

	stopGates func() // ends keepGates; nil before that

	haste *sentry.Haste // lets guests that a fault slows down run at full speed until they are cut
	thaw  *sentry.Haste // lets frozen guests run until the round ends, because it needs their monitors

	forecast *forecast // of the pauses; nil until prepare has chosen the volumes

	finished []*guestCut // guests that have powered off; only persist deals with them

	referred []basefile.Known // base images to which the round may refer
	disks    *overlap.Sample  // see worker

	flushes       bool     // the cut includes networks with the transport kernel
	framesMissing uint64   // see api.NodeImage
	drops         tapDrops // before the round
}

// guestCut is the state of one guest in the session.
type guestCut struct {
	*guest.Guest
	report  *api.GuestReport
	sluices sluices // the worker's

	phase guestPhase
	kept  bool // it has stayed paused beyond a complete cut, so its image and report no longer depend on how that ends
	times timeline
	held  time.Time // since when the watchdog watches it, at the earliest

	hasTurn bool // the session has the guest's turn
	struck  bool // a fault held the guest when the session took that turn

	memory hashedMemory

	draft   *pages.Draft
	tracker pages.Tracker // nil unless its memory is captured live
	usage   usage         // when the round began

	vcpuThreads []int // whose time usage counts

	disks   []guest.Disk // that the checkpoint contains
	volumes []*volume    // memory first
	devices devstate.Captured
	frames  []recordedFrames
	console consolelog.Cut // only for the guest of a job
	ran     bool           // the watchdog resumed the guest while it was being saved

	// hidden is the memory that is not read for this cut. registered is the part of it that the
	// guest has registered. Both are as they were when the guest had been paused.
	hidden     capture.Hidden
	registered extent.Set
}

// guestPhase says how the session currently affects a guest.
//
//	runs ── gate ──▶ gated ── stop ──▶ stopped ── continue ──▶ gated ── ungate ──▶ runs
//	  └──────────── stop, without NICs ───▲
type guestPhase int

const (
	runs    guestPhase = iota // the guest runs and receives frames
	gated                     // the guest runs, but its ingress is closed
	stopped                   // the guest may be paused, and the watchdog watches it
)

type recordedFrames struct {
	nic    string
	frames [][]byte
}

// each runs f for all guests concurrently. After the first error it cancels the other calls. It
// returns that error, with the step and the name of the guest.
func (s *session) each(ctx context.Context, step string, f func(context.Context, *guestCut) error) error {
	group, ctx := crew.New(ctx)
	for _, g := range s.guests {
		group.Go(func() error {
			err := f(ctx, g)
			if errors.Is(err, vmm.ErrGone) || fault.ClassOf(err) == fault.Internal && errors.Is(err, uffd.ErrRevoked) {
				err = captureFault(err) // both can happen in every step
			}
			if err != nil {
				return fmt.Errorf("%s: guest %s: %w", step, g.Spec.Name, err)
			}
			return nil
		})
	}
	return group.Wait()
}

// borrow takes the pages of a guest until discard.
func (s *session) borrow(ctx context.Context, g *guestCut) (err error) {
	g.draft, err = s.pages.Borrow(ctx, g.Spec.Name, g.Pages())
	return err
}

// gentle reports whether the round takes longer so that running guests notice less of it. A lean round has too little
// to do for that, and after a final one the guests do not run.
func (s *session) gentle() bool { return !s.pages.Lean && s.options.Stay == 0 }

// standing reports whether a guest may still be paused for this round.
func (s *session) standing() bool {
	return slices.ContainsFunc(s.guests, func(g *guestCut) bool { return g.phase == stopped })
}

// discard frees the memory of the round, and discards the parts of its image that are not durable
// yet. It waits for copying that still runs in the background. It does not resume guests, and is
// idempotent.
func (s *session) discard() error {
	defer s.thaw.End()
	s.endCut()
	if !s.standing() { // otherwise resume does
		s.haste.End()
	}
	var errs []error
	for _, g := range s.guests {
		if g.phase != stopped {
			g.admitFaults()
			g.Hooks.After() // in case the round has ended before the cut
		}
		g.Machine.ForgetPause()
		for _, v := range g.volumes {
			errs = append(errs, v.instant.Close(), v.Disarm())
		}
		g.volumes, g.devices, g.frames = nil, nil, nil
	}
	s.endFlushes()
	s.node.Scratch.Release(s.scratch)
	s.scratch = 0
	return errors.Join(append(errs, s.pages.Release())...)
}

// micros returns the microseconds that have passed since a time.
func micros(since time.Time) uint64 { return uint64(max(time.Since(since).Microseconds(), 0)) }
