package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// stepArrive is the step in which guests run while their memory is still arriving.
const stepArrive = "load-memory"

const (
	// Pauses between two questions to the nodes, which take processor time from guests that have just begun to run. They
	// grow, so that a late answer is not late by much more than a tenth.
	firstLook   = 100 * time.Millisecond
	longestLook = 2 * time.Second

	// arrivalPatience is how long a command waits for memory of which nothing more arrives.
	arrivalPatience = time.Minute
)

// memoryLoading returns what the nodes are asked for, given the wish of an operator.
func memoryLoading(wish api.MemoryLoading) (api.MemoryLoading, error) {
	if _, known := api.MemoryLoading_name[int32(wish)]; !known {
		return 0, fault.New(fault.Invalid, "memory loading %d is unknown to this version of Fermata", wish)
	}
	if wish == api.MemoryLoading_MEMORY_LOADING_UNSPECIFIED {
		return api.MemoryLoading_MEMORY_LOADING_AUTO, nil
	}
	return wish, nil
}

// arrival follows the lazy memory of a restart that has succeeded. It does not claim the cluster, so checkpoints can be
// taken meanwhile.
type arrival struct {
	*restart
	report *api.RestartReport
	awaits bool // the command waits for the end

	mu       sync.Mutex
	progress Progress // nil once the command has returned; guarded by mu
	ended    chan struct{}
	result   *api.Event // may be read when ended is closed
	err      error      // likewise
}

// arrive takes the result of the restart. If memory is still arriving, it makes sure that damage there has the same end
// as damage that is found before the guests run. Unless the request names a kind of loading, it also waits for that
// end.
func (r *restart) arrive(ctx context.Context, result *api.Event) (*api.Event, error) {
	report := result.GetRestart()
	if !slices.ContainsFunc(report.GetLoads(), (*api.GuestLoad).IsLazy) {
		report.ResidentUs = report.GetRestartUs()
		return result, nil
	}
	a := &arrival{
		restart: r, report: report, awaits: r.req.GetMemory() == api.MemoryLoading_MEMORY_LOADING_UNSPECIFIED,
		ended: make(chan struct{}),
	}
	if a.awaits {
		a.progress = r.up.Progress
		a.tell(&api.Event{Step: stepArrive, Text: "the guests run; the rest of their memory is being loaded"})
	}
	lasts, cancel := context.WithCancel(context.WithoutCancel(ctx)) // it says who has asked
	stop := context.AfterFunc(r.Term.Context(), cancel)
	follows := r.Term.Go(func() {
		defer stop()
		defer cancel()
		steps := r.up.Timeline()
		steps.Begin(stepArrive)
		result, err := a.follow(lasts)
		steps.End()
		a.end(result, err)
	})
	if !follows || !a.awaits {
		return result, nil
	}
	select {
	case <-a.ended:
		return a.result, a.err
	case <-ctx.Done():
		a.end(nil, nil)
		return nil, fault.WithHint(asked(ctx, ctx.Err()), "the guests run, and their memory keeps arriving")
	}
}

// end lets the command return, unless it has.
func (a *arrival) end(result *api.Event, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.progress != nil {
		a.progress, a.result, a.err = nil, result, err
		close(a.ended)
	}
}

func (a *arrival) tell(e *api.Event) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.progress != nil {
		a.progress(e)
	}
}

// state is what the nodes say about the memory of an incarnation.
type state struct {
	over           bool // another operation has ended the incarnation
	missing, total uint64
	byGuest        map[string]*api.MemoryArrival
	lost           error  // a node with such memory is lost
	problem        string // why memory does not arrive
	damaged        bool
}

// follow returns when all memory has arrived, or never will.
func (a *arrival) follow(ctx context.Context) (*api.Event, error) {
	least, since := ^uint64(0), time.Now()
	var doubt suspicion
	_, transient := a.search.transient[a.source.From.Epoch]
	for begun := since; ; {
		if err := wait.For(ctx, min(max(time.Since(begun)/10, firstLook), longestLook)); err != nil {
			return nil, fault.Wrap(fault.Unknown, err, "the guests run, but their memory may not have arrived")
		}
		s, looked := a.look(ctx), time.Now()
		if !s.damaged {
			doubt = suspicion{}
		}
		switch {
		case s.damaged && a.confirms(ctx, &doubt, a.source.From, transient, a.tell):
			return a.stepBack(ctx, s.problem)
		case s.over:
			return a.answer(nil, "another command has ended the guests before all their memory had arrived"), nil
		case s.lost != nil:
			return a.answer(nil, "not all memory has arrived: "+s.lost.Error()), nil
		case s.missing == 0:
			return a.answer(s.byGuest), nil
		case s.missing < least:
			least, since = s.missing, time.Now()
			a.tell(&api.Event{Step: stepArrive, DoneBytes: s.total - s.missing, TotalBytes: s.total})
		case looked.Sub(since) > arrivalPatience:
			err := fault.New(fault.Unavailable, "the guests of cluster %s have started, but no memory has arrived for %s: %s",
				a.cluster, arrivalPatience, s.problem+doubt.finding)
			a.end(nil, fault.WithHint(err, "they wait for it; see fermata cluster show "+a.cluster))
		}
	}
}

// look asks the nodes. A guest whose node does not answer counts as lacking all its memory.
func (a *arrival) look(ctx context.Context) state {
	s := state{byGuest: map[string]*api.MemoryArrival{}, problem: "a node does not answer"}
	c, err := a.Store.Cluster(ctx, a.cluster)
	if errors.Is(err, store.ErrNotFound) || err == nil && life.Present(a.up.Epoch())(c) != nil {
		return state{over: true}
	}
	seen, _ := a.Nodes.InventoryOf(ctx, c.AssignedNodes()) // without it, all is missing
	for _, planned := range a.report.GetPlan() {
		node, missing := planned.GetNode(), planned.GetMemoryBytes()
		if v := seen.Find(node); v != nil && v.Answered {
			missing = 0 // unless it has the guest
		} else if err := a.Nodes.Lost(node); err != nil {
			s.lost = err
		}
		for _, g := range seen.Guests(a.cluster) {
			if g.GetName() != planned.GetGuest() || g.GetNode() != node || g.GetEpoch() != a.up.Epoch() {
				continue
			}
			missing = min(g.GetMemory().GetMissingBytes(), planned.GetMemoryBytes())
			s.byGuest[g.GetName()] = g.GetMemory()
			if missing > 0 && g.GetReason() != "" && !s.damaged {
				s.problem, s.damaged = fmt.Sprintf("guest %s: %s", g.GetName(), g.GetReason()), g.GetMemory().GetDamaged()
			}
		}
		s.missing, s.total = s.missing+missing, s.total+planned.GetMemoryBytes()
	}
	return s
}

// answer returns the result for the command. byGuest is nil unless all memory has arrived.
func (a *arrival) answer(byGuest map[string]*api.MemoryArrival, warnings ...string) *api.Event {
	if !a.awaits { // the report has been sent
		return nil
	}
	if byGuest != nil {
		a.report.ResidentUs = uint64(time.Since(a.begun).Microseconds())
	}
	for _, load := range a.report.GetLoads() {
		load.Memory = byGuest[load.GetGuest()]
	}
	a.report.Warnings = append(a.report.Warnings, warnings...)
	return &api.Event{Result: &api.Event_Restart{Restart: a.report}}
}

// stepBack replaces guests whose memory is damaged by those of the newest intact checkpoint, unless the operator has
// named the damaged one. If that fails, it stops the guests of a command that would not have started them eagerly.
func (a *arrival) stepBack(ctx context.Context, problem string) (*api.Event, error) {
	from := a.source.From
	present := life.Present(a.up.Epoch())
	err := fault.New(fault.Corrupt, "restart from %s: %s", from, problem)
	if a.search.named == 0 {
		var result *api.Event
		again := func() (bool, error) {
			result, err = a.restartBefore(ctx, present)
			c, lookErr := a.Store.Cluster(ctx, a.cluster)
			return fault.ClassOf(err) != fault.Busy || lookErr == nil && present(c) != nil, nil
		}
		if wait.Until(ctx, recoverRetry, again) != nil || err == nil {
			return result, err
		}
	} else {
		a.History.Record(&api.HistoryEntry{Kind: history.Damage, Cluster: from.Cluster, Text: from.String() + ": " + problem})
		err = errors.Join(err, a.Archive.ConfirmDamage(ctx, from.Cluster, from.Epoch, Progress(a.tell).verified))
	}
	if a.awaits && !a.req.GetRollback() {
		o := &stop{Runner: a.Runner, name: a.cluster, progress: a.tell}
		_, stopErr := a.perform(ctx, commanded(store.Stop, a.cluster, "").provided(present), o)
		err = fault.Wrap(fault.ClassOf(err), errors.Join(err, stopErr), "")
	}
	return nil, err
}

// restartBefore repeats the restart eagerly, which finds the damage and passes over it.
func (a *arrival) restartBefore(ctx context.Context, needs life.Precondition) (*api.Event, error) {
	o, err := a.restarting(&api.RestartRequest{
		Cluster: a.cluster, Rollback: true, On: a.source.Where, Nodes: a.req.GetNodes(), StepClock: a.req.GetStepClock(),
		Disks: api.DiskLoading_DISK_LOADING_EAGER, Memory: api.MemoryLoading_MEMORY_LOADING_EAGER,
	}, a.tell)
	if err != nil {
		return nil, err
	}
	o.begun, o.search.newest, o.search.oldest = a.begun, a.source.From.Epoch, a.search.oldest
	o.search.skipped, o.search.ofThisRun = slices.Clone(a.search.skipped), a.up.Automatic
	o.up.FallsBack, o.up.AnyVendor = a.up.FallsBack, a.up.AnyVendor
	result, err := a.perform(ctx, commanded(store.Restart, a.cluster, "").provided(needs), o)
	if err != nil {
		return nil, err
	}
	return o.arrive(ctx, result)
}
