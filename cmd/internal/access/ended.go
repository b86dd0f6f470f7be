package access

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// ErrEnded says that a guest has ended while a command was waiting for it.
var ErrEnded = errors.New("has ended")

// Verdict reports whether it is no use to wait for a guest that has ended.
type Verdict func(*api.Cluster, *api.GuestStatus) bool

// ForGood is the Verdict that only a command can bring the guest back.
func ForGood(c *api.Cluster, g *api.GuestStatus) bool {
	r := c.GetRecovery()
	unjudged := r.GetPhase() == "" && g.GetEnding() != api.GuestEnding_GUEST_ENDING_POWERED_OFF
	recovers := r.GetPolicy().GetMode() == "auto" && (unjudged || r.GetPhase() == "pending")
	return !recovers && slices.Contains([]api.ClusterState{ // in the others, its guests are being replaced
		api.ClusterState_CLUSTER_STATE_RUNNING, api.ClusterState_CLUSTER_STATE_DEGRADED, api.ClusterState_CLUSTER_STATE_ENDED,
	}, c.GetState())
}

// Watching calls await, but fails with ErrEnded as soon as a guest has ended that is hopeless.
func Watching(ctx context.Context, op api.OperatorClient, cluster string, hopeless Verdict,
	await func(context.Context) error) error {
	var c *api.Cluster
	var ended *api.GuestStatus
	look := func(ctx context.Context) (bool, error) {
		c, _ = op.GetCluster(ctx, &api.GetClusterRequest{Name: cluster}) // await meets its errors, too
		for _, g := range c.GetGuests() {
			if ended == nil && g.GetState() == api.GuestState_GUEST_STATE_DEAD && hopeless(c, g) {
				ended = g
			}
		}
		return ended != nil, nil
	}
	waiting, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		defer cancel()
		_ = wait.Until(waiting, time.Second, func() (bool, error) { return look(waiting) })
	})
	err := await(waiting)
	cancel()
	watcher.Wait()
	if err != nil && ended == nil && ctx.Err() == nil {
		_, _ = look(ctx) // a login may have noticed first
	}
	if ended == nil || ctx.Err() != nil {
		return err
	}
	hint := "see fermata cluster console " + cluster + " " + ended.GetName() +
		", and then fermata rollback or fermata down"
	if _, g := (Guest{Cluster: cluster, Name: ended.GetName()}).specified(c); g.CloudInit != nil &&
		g.CloudInit.User == plan.Login {
		hint = "a container ends with its program, unless that is one such as sleep infinity; " + hint
	}
	return fault.WithHint(
		fault.New(fault.Aborted, "guest %s %w: %s", ended.GetName(), ErrEnded, lastWords(ctx, op, cluster, ended)), hint)
}

// lastWords returns the last line of a container's init, or else the node's reason for the guest's end.
func lastWords(ctx context.Context, op api.OperatorClient, cluster string, g *api.GuestStatus) string {
	const budget, tailBytes = 10 * time.Second, 32 << 10 // a panic may follow that line
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), budget)
	defer cancel()
	var console []byte
	req := &api.ConsoleRequest{Cluster: cluster, Guest: g.GetName(), Tail: tailBytes}
	_, _ = remote.ReadConsole(ctx, op, req, func(data []byte, _ remote.Gap) error { // a part is better than nothing
		console = append(console, data...)
		return nil
	})
	words := g.GetReason()
	for line := range strings.Lines(string(console)) {
		if said, is := strings.CutPrefix(line, plan.Prefix); is {
			words = strings.TrimSpace(said)
		}
	}
	return text.Shown(words)
}
