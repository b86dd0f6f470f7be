package guest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/nodeagent/internal/battery"
	"fermata/vmm"
)

// Breakable is what injected faults need from a Machine, besides Stop and Continue.
type Breakable interface {
	// Command sends a command to the monitor. It must not change the guest's run state.
	Command(ctx context.Context, name string, arguments any) error
	// Reset presses the reset button. A guest that is paused stays so.
	Reset(ctx context.Context) error
	// RealTime reads the real-time clock.
	RealTime(ctx context.Context) (time.Time, error)
	// RAM returns the memory that the guest sees, in the order of its addresses.
	RAM(ctx context.Context) ([]vmm.Span, error)
}

// Mark says that an injected fault is active at a guest.
type Mark struct {
	Reason string // for the operator
	Holds  bool   // the fault keeps the guest stopped

	Frozen  bool          // a signal keeps its QEMU stopped, whose monitor answers only during sentry.Hurry
	Battery battery.Clock // that has to catch up before the guest is saved
}

// struck is what others know about the faults of a guest. The zero value has none.
type struck struct {
	made sync.Once
	turn chan struct{} // holds a value while somebody has the turn; set by made

	mu    sync.Mutex
	marks map[string]Mark // by the tag of the fault; guarded by mu
}

// TakeTurn waits until neither a cut nor an injected fault is changing the guest. Until EndTurn, only the caller stops
// and resumes it and closes its ingress. The holder must not wait for the turn of the cluster.
func (g *Guest) TakeTurn(ctx context.Context) error {
	g.struck.made.Do(func() { g.struck.turn = make(chan struct{}, 1) })
	select {
	case g.struck.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for a cut or a fault of guest %s: %w", g.Spec.Name, context.Cause(ctx))
	}
}

// EndTurn passes the turn on to the next caller.
func (g *Guest) EndTurn() { <-g.struck.turn }

// SetMark adds or replaces the mark of a fault. The zero Mark removes it.
//
// Preconditions: the caller has the guest's turn, or nobody else can take it.
func (g *Guest) SetMark(tag string, m Mark) {
	g.struck.mu.Lock()
	defer g.struck.mu.Unlock()
	if g.struck.marks == nil {
		g.struck.marks = map[string]Mark{}
	}
	if g.struck.marks[tag] = m; m == (Mark{}) {
		delete(g.struck.marks, tag)
	}
}

// Marks returns the sum of the guest's marks. It is the zero Mark if no fault is active.
func (g *Guest) Marks() (sum Mark) {
	g.struck.mu.Lock()
	defer g.struck.mu.Unlock()
	var reasons []string
	for _, tag := range slices.Sorted(maps.Keys(g.struck.marks)) {
		m := g.struck.marks[tag]
		reasons, sum.Holds = append(reasons, m.Reason), sum.Holds || m.Holds
		sum.Frozen, sum.Battery = sum.Frozen || m.Frozen, cmp.Or(sum.Battery, m.Battery)
	}
	sum.Reason = strings.Join(reasons, ", ")
	return sum
}

// Held reports whether an injected fault keeps the guest stopped. Nobody else may resume it then.
func (g *Guest) Held() bool { return g.Marks().Holds }
