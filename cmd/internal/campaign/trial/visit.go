package trial

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/api"
)

// The pauses between two attempts at something that may soon succeed.
const firstPause, longestPause = 50 * time.Millisecond, time.Second

// Stage is a running cluster, and the campaign that is to be done to it.
type Stage struct {
	Operator api.OperatorClient
	File     *scenario.File
	Cluster  string
	Guests   []string // sorted
	Networks []string // on the fabric
	Env      []string // for commands on the host, as NAME=VALUE

	SideBySide   bool     // other trials run meanwhile, so commands on the host need ports of their own
	PortsTaken   bool     // they also need those because another cluster may have the ports
	Coordinators []string // the addresses that those commands must still reach
}

// visit holds the connections to one incarnation of a cluster, and notes what happens there.
type visit struct {
	Stage
	seed uint64
	vars map[string]string // that every command gets
	dir  string            // for the files of commands on the host
	host host

	striking atomic.Int64 // timed faults that are not over yet

	life  context.Context // of all connections
	leave context.CancelFunc
	ended sync.WaitGroup // of the goroutines that end with life

	mu       sync.Mutex
	logins   map[account]*login        // guarded by mu
	consoles map[string]*console       // guarded by mu
	watches  []*watch                  // guarded by mu
	stopped  map[string]time.Time      // until when a fault keeps a guest from running; guarded by mu
	begun    time.Time                 // guarded by mu
	timeline []outcome.Event           // guarded by mu
	facts    verdict.Facts             // without the faults; guarded by mu
	typed    map[string]typing         // the carried loads that are at work at consoles; guarded by mu
	boots    map[string]boot           // guarded by mu
	tests    map[string]scenario.Tests // the last run of each command; guarded by mu

	unready []string // where a healing step has run out of time; it is set while no step runs on the host
}

// newVisit connects to nothing yet. The connections do not end with ctx, so that commands can be ended in good order.
func newVisit(ctx context.Context, s Stage, trial int, seed uint64, dir string) *visit {
	v := &visit{
		Stage: s, seed: seed, dir: dir, begun: time.Now(),
		vars: map[string]string{
			"FERMATA_CLUSTER": s.Cluster, "FERMATA_TRIAL": decimal(trial), "FERMATA_SEED": decimal(seed),
		},
		logins: map[account]*login{}, consoles: map[string]*console{}, stopped: map[string]time.Time{},
		typed: map[string]typing{}, boots: map[string]boot{}, tests: map[string]scenario.Tests{},
	}
	v.life, v.leave = context.WithCancel(context.WithoutCancel(ctx))
	return v
}

// close ends all connections. No step may be running.
func (v *visit) close() {
	v.leave()
	v.ended.Wait()
	v.host.close()
}

func micros(d time.Duration) uint64 { return uint64(max(d, 0).Microseconds()) }

// note adds an event to the timeline, and returns it with its time.
func (v *visit) note(at time.Time, e outcome.Event) outcome.Event {
	v.mu.Lock()
	defer v.mu.Unlock()
	e.AtUS = micros(at.Sub(v.begun))
	v.timeline = append(v.timeline, e)
	return e
}

func (v *visit) doubt(reason string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.facts.Doubts = append(v.facts.Doubts, reason)
}

// since returns the time of a moment in the trial.
func (v *visit) since(at time.Time) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	return at.Sub(v.begun)
}

// each calls do for all items at once, and returns the results in their order.
func each[T, R any](items []T, do func(T) R) []R {
	results := make([]R, len(items))
	var all sync.WaitGroup
	for i, item := range items {
		all.Go(func() { results[i] = do(item) })
	}
	all.Wait()
	return results
}

// together calls do for all items at once, and returns when all calls have.
func together[T any](items []T, do func(T)) {
	var all sync.WaitGroup
	for _, item := range items {
		all.Go(func() { do(item) })
	}
	all.Wait()
}
