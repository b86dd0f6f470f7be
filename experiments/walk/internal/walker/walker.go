// Package walker takes the steps of one seed on a rig, and lets the model judge them.
//
// Between two moves, the installation is at rest: no fault is left, all clusters run, and each guest has answered.
// steps.go lists the steps.
package walker

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"fermata/experiments/result"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/experiments/walk/internal/sources"
	"fermata/experiments/walk/internal/tally"
	"fermata/protocol/api"
	"fermata/protocol/client"
)

// Config describes the walk of one seed.
type Config struct {
	Fermata, Kernel string // absolute paths
	Program         string // of the container; only seeds with one need it, and GuestDir
	GuestDir        string // of "make guests"
	Dir             string // for the logs
	Counters        string // the GOCOVERDIR of a binary that counts; optional
	Cgroup          string // an empty control group for the guests; optional
	Accel           string
	Slow            int  // factor for the lease and all time limits
	Ceph            bool // the repository is on CephFS

	Seed     uint64
	Steps    int       // without those that are skipped
	Until    time.Time // no step begins later; zero: no limit
	AtLeast  int       // steps that are taken even after Until
	Without  []string  // steps to leave out
	Favour   []string  // steps to take often
	Settings plan.Settings
	Script   []plan.Move // if set, replaces the moves of the seed
	Drill    Drill       // likewise; it needs Ceph
}

// walker is a walk in progress.
type walker struct {
	Config
	rig    *rig.Rig
	model  *model.Model
	guests []string
	log    func(format string, args ...any)

	sources *sources.Sources
	storage sync.Mutex // held during a fault of CephFS

	// These change only while no step runs.
	client    *client.Client
	clusters  []*api.Cluster // at the last rest
	subject   string         // the cluster of the last move
	wishes    []string       // of the last move
	history   cursor
	disturbed time.Time // when the last fault ended

	mu        sync.Mutex
	turn      turn                     // guarded by mu while steps run, like the following
	tally     tally.Tally              // of this seed
	stamp     guest.Stamp              // the latest
	took      map[string]time.Duration // by step: about how long it takes
	named     int                      // branches and exports so far
	checked   map[string]bool          // incarnations of guests that have read all their data
	campaigns []*started               // oldest first
	readsAll  bool                     // at the end: guests read everything, even what has not arrived
}

// turn is a model.Turn, and what the walker itself must know to come to rest.
type turn struct {
	model.Turn
	mayFall  bool     // guests may have ended
	starved  bool     // guests may have waited for storage
	injected bool     // faults may be active
	cordoned []string // nodes
	lost     []string // nodes whose leases have expired
	awaited  []string // kinds of events that must come
	seen     []string // kinds of events that have come
}

// note changes what mu guards.
func (w *walker) note(change func(*turn)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change(&w.turn)
}

// saw counts something that shows how deep the walk goes.
func (w *walker) saw(topic, what string) { w.note(func(*turn) { w.tally.Seen.Count(topic, what, 1) }) }

func (w *walker) lease() time.Duration { return time.Duration(w.Slow) * 3 * time.Second }

// patience limits the wait for anything that must happen.
func (w *walker) patience() time.Duration { return time.Duration(w.Slow) * time.Minute }

// patienceFor is the wait before a finding of this kind. A container is silent while it boots Linux, which can take
// ten times as long beside the guests of other seeds as alone.
func (w *walker) patienceFor(kind model.Kind) time.Duration {
	if kind == model.SilentGuest && w.Settings.Container {
		return 3 * w.patience()
	}
	return w.patience()
}

// Walk walks in a process that rig.Isolated has started, and writes all that it does to log. The error is a
// *model.Finding if Fermata is to blame.
func Walk(ctx context.Context, cfg Config, log io.Writer) (tally.Tally, error) {
	w := &walker{
		Config: cfg, log: result.Notes(log), tally: tally.New(),
		checked: map[string]bool{}, took: map[string]time.Duration{},
	}
	for i := range cfg.Settings.Guests {
		w.guests = append(w.guests, fmt.Sprint("g", i+1))
	}
	w.model = model.New(w.guests)
	err := w.walk(ctx)
	if err != nil {
		w.log("FAIL %v", err)
	}
	return w.tally, err
}

func (w *walker) walk(ctx context.Context) error {
	chooser := plan.NewChooser(w.Seed, w.options())
	w.log("seed %d at %s: %+v, without %v", w.Seed, time.Now().Format(time.StampMilli), w.Settings, chooser.Off)
	if err := w.setUp(ctx); err != nil {
		return err
	}
	before := w.openFiles()
	for _, m := range w.Script {
		if err := w.move(ctx, m); err != nil {
			return err
		}
	}
	if w.Drill != "" {
		if err := w.drill(ctx); err != nil {
			return err
		}
	}
	for w.Script == nil && w.Drill == "" && w.tally.Moves < w.Steps && w.hasTime() {
		if err := w.move(ctx, chooser.Next()); err != nil {
			return err
		}
	}
	return w.windUp(ctx, before)
}

func (w *walker) hasTime() bool {
	return w.tally.Moves < w.AtLeast || w.Until.IsZero() || time.Now().Before(w.Until)
}

// alone returns an act for the walker's own work on a cluster, which nothing disturbs.
func (w *walker) alone(ctx context.Context, cluster string) *act {
	return &act{
		walker: w, ctx: ctx, rand: rand.New(rand.NewPCG(w.Seed, uint64(w.tally.Moves))),
		scene: &scene{cluster: cluster},
	}
}
