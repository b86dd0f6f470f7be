package batch

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/batch/given"
	"fermata/cmd/internal/container/site"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/rootless"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const ownText = `Where Fermata is not installed, or with --private-dir, the job runs its own
coordinator and agents, as you. Its checkpoints are then in that directory, in
$FERMATA_PRIVATE_DIR, or else in .fermata below $SCRATCH or your home. Such a
job needs access to /dev/kvm, unless --accel tcg asks for emulation.`

const autoAccel = "auto"

var accelNames = []string{autoAccel, "kvm", "tcg"}

// own describes the daemons that a job brings along.
type own struct {
	dir, device string // as given
	keyGiven    bool   // for a job outside Slurm

	home     rootless.Home // empty: the job uses an installation
	place    place         // of its checkpoints; at first, as an earlier attempt has noted it
	given    given.Digests // to the command that has left them; nil: unknown
	needsKVM bool
	granted  func() allocation.Job // what the batch system has given
}

// place is the note that says where the checkpoints of a job are. It lies elsewhere, so that a job which has lost
// them knows that.
type place struct {
	Home  []byte `json:"home"`
	Name  string `json:"name"` // of the job's directory there
	Saved bool   `json:"saved"`
}

func (o *own) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&o.dir, "private-dir", "", "`DIR` for the job's own daemons")
	c.Flags().StringVar(&o.device, "interface", "", "network `DEVICE` for the job's own daemons")
}

// bringsOwn reports whether the job has no installation to ask. Root always asks one, because guests never run as
// root.
func (r *runner) bringsOwn() bool {
	return r.local || r.own.dir != "" || os.Geteuid() != 0 && !private.Installed(r.env.Getenv)
}

// takeTurn keeps the job's other commands from running a cluster. Only an installation gives a leadership.
func (r *runner) takeTurn() (leadership, io.Closer, error) {
	if r.bringsOwn() {
		turn, err := private.Lead(r.request.Origin, r.id)
		return leadership{}, turn, fault.WithHint(err, oneAtATime)
	}
	held, err := hold(remote.JobsDir(r.env.Getenv), r.id)
	return held, held.lock, err
}

// chooseSite decides whether the job uses an installation or its own daemons. A job that has been saved goes on where
// its checkpoints are, whatever its present nodes have.
func (r *runner) chooseSite() (err error) {
	_, hasRun := jobstate.Load[string](r.notes, ownerNote)
	was, isPrivate := jobstate.Load[place](r.notes, privateNote)
	switch {
	case !r.inherits() || hasRun != nil && errors.Is(isPrivate, fs.ErrNotExist):
		if !r.bringsOwn() {
			return nil
		}
		r.own.home, err = rootless.FindHome(r.own.dir, r.env.Getenv)
	case errors.Is(isPrivate, fs.ErrNotExist):
		if !r.bringsOwn() {
			return nil
		}
		return fault.WithHint(fault.New(fault.Unavailable, "the checkpoints of this key are in an installation of Fermata, "+
			"which this job does not use"), "run it on nodes that have one, without --private-dir; or, "+anew)
	case isPrivate != nil && !r.bringsOwn(): // a job can run without notes
		return nil
	case isPrivate != nil:
		return fault.Wrap(fault.Unavailable, isPrivate, "find the checkpoints of the job")
	case r.own.dir != "": // they may have been moved there
		r.own.place = was
		r.own.home, err = rootless.FindHome(r.own.dir, r.env.Getenv)
	default:
		r.own.place, r.own.home = was, rootless.Home(was.Home)
	}
	if err == nil && os.Geteuid() == 0 {
		err = fault.WithHint(fault.New(fault.Denied, "guests never run as root"), "run this command as an ordinary user")
	}
	if err == nil {
		err = r.own.home.Make()
	}
	if err != nil {
		return err
	}
	r.useHome()
	return nil
}

// useHome gives the job the cache of its home, and the memory that its daemons leave.
func (r *runner) useHome() {
	getenv := r.env.Getenv
	r.env.Getenv = func(name string) string {
		if value := getenv(name); value != "" || name != site.EnvCache {
			return value
		}
		return r.own.home.Cache()
	}
	r.own.granted = sync.OnceValue(r.allocation)
	r.allocation = func() allocation.Job { return private.ForGuests(r.own.granted()).Within(private.Room(getenv)) }
}

// notePlace tells later attempts where the checkpoints are, and whether there are any.
func (r *runner) notePlace(saved bool) {
	if r.own.home == "" {
		return
	}
	r.own.place.Home, r.own.place.Saved = []byte(r.own.home), saved
	if err := jobstate.Save(r.notes, privateNote, r.own.place); err != nil {
		r.env.Notice("cannot note where the checkpoints are, so later attempts need the same directory: %v", err)
	}
}

// missCheckpoints is called when guests have booted. It fails if they should have been restarted.
func (r *runner) missCheckpoints() error {
	if p := r.own.place; p.Saved {
		return fault.WithHint(fault.New(fault.NotFound, "an earlier attempt has left checkpoints below %s, but this one "+
			"finds none in %s", text.Shown(string(p.Home)), text.Shown(string(r.own.home))),
			"all attempts need the same private directory, and it must not be purged; "+anew)
	}
	return nil
}

// accelerate applies --accel. A job that brings its own daemons is emulated only on request: nobody has prepared its
// nodes, and it would use up its allocation for a fraction of its work.
func (r *runner) accelerate(s *spec.Spec) error {
	for i := range s.Guests {
		if g := &s.Guests[i]; g.Accel == autoAccel {
			g.Accel = r.accel
		}
	}
	isOpen := func(g spec.Guest) bool { return g.Accel == autoAccel }
	r.own.needsKVM = r.own.home != "" && slices.ContainsFunc(s.Guests, isOpen)
	if !r.own.needsKVM || r.triesElsewhere() { // its anchors look, too
		return nil
	}
	return rootless.NeedKVM()
}

// explainFull adds a remedy to an error of the cache in the private directory.
func (o *own) explainFull(err error) error {
	if o.home == "" || !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) ||
		!strings.Contains(err.Error(), string(o.home)) {
		return err
	}
	return fault.WithHint(err, "your private directory needs room for the image and two checkpoints; "+
		"name another with --private-dir or "+rootless.EnvHome)
}
