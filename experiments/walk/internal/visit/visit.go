// Package visit has steps that bring a cluster of their own, a visitor, and remove it again. No other step runs beside
// them.
package visit

import (
	"context"
	"math/rand/v2"
	"time"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/api"
)

// Prefix begins the name of a visitor.
const Prefix = "visitor"

// Walk is what these steps need of the walk, for the work on one cluster. Package walker describes the functions.
type Walk struct {
	Ctx      context.Context
	Rig      *rig.Rig
	Rand     *rand.Rand
	Settings plan.Settings
	Accel    string
	Slow     int
	Turn     *model.Turn

	Cluster, Original            string
	Guests                       []string
	Patience, Lease, PauseBudget time.Duration

	// Visitors.
	NewName    func(prefix string) string
	NewVisitor func(prefix string) blueprint.Cluster
	Visitor    func(name string) *Walk
	Visit      func(blueprint.Cluster, func(*Walk) error) error

	// Random choices.
	Pick                             func(...string) string
	OneIn                            func(int) bool
	Node                             func() *rig.Host
	CheckpointFlags, Loading, Lazily func() string

	// Commands, and their failures.
	Run        func(format string, args ...any) error
	RunOnce    func(ctx context.Context, line string) error // without a repetition, and unknown to the model
	MustRefuse func(lines ...string) error
	MayPass    func(*excuse.Refusal) bool
	Unexcused  func(error) error

	// Work of which the model learns.
	CreateFrom                func(spec string) error
	Stop                      func(cluster string) error
	Take                      func(flags ...string) error
	TakeUnless                func(expected excuse.Reason, flags ...string) error
	Restore                   func(verb, source, flags string) error
	Inject                    func(victim, fault string) error
	SetRecovery               func(auto bool) error
	KillLeader                func()
	Checkpoint, Dismiss       func() error
	Question, BackAndQuestion func() error

	// Watching and noting.
	Current          func() (*api.Cluster, error)
	Stamp, NextStamp func() guest.Stamp
	Log              func(format string, args ...any)
	Saw              func(topic, what string)
	Sleep            func(time.Duration)
	Await            func(context.Context, model.Kind, func() error) error
	NoteBoot         func(s model.Span, guests ...string)
	AllowStand       func(model.Leave, time.Duration)
}

// InTurn calls the parts of a step until one fails.
func InTurn(parts ...func() error) error {
	for _, part := range parts {
		if err := part(); err != nil {
			return err
		}
	}
	return nil
}
