package cluster

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container/plan"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

func containersOf(s *spec.Spec) (guests []string) {
	for _, g := range s.Guests {
		if g.Container != nil {
			guests = append(guests, g.Name)
		}
	}
	return guests
}

func warnOfMissingImages(env *app.Env, s *spec.Spec) {
	seen := map[string]bool{}
	for _, g := range s.Guests {
		if c := g.Container; c != nil && filepath.IsAbs(c.Image) && !seen[c.Image] {
			if _, err := os.Stat(c.Image); errors.Is(err, fs.ErrNotExist) {
				env.Notice("warning: there is no image %s; for one in a registry, write docker://NAME", text.Shown(c.Image))
			}
			seen[c.Image] = true
		}
	}
}

// watching calls await, but fails as soon as one of the containers has ended, with what its init has said.
func watching(ctx context.Context, op api.OperatorClient, cluster string, containers []string,
	await func(context.Context) error) error {
	if len(containers) == 0 {
		return await(ctx)
	}
	var ended error
	look := func(ctx context.Context) (bool, error) {
		c, _ := op.GetCluster(ctx, &api.GetClusterRequest{Name: cluster}) // await meets its errors, too
		for _, g := range c.GetGuests() {
			if ended == nil && slices.Contains(containers, g.GetName()) && g.GetState() == api.GuestState_GUEST_STATE_DEAD {
				ended = fault.WithHint(fault.New(fault.Aborted, "guest %s has ended: %s", g.GetName(),
					lastWords(ctx, op, cluster, g)), "a container ends with its program, unless that is one such as "+
					"sleep infinity; see fermata cluster console "+cluster+" "+g.GetName()+", and then fermata down")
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
	if err != nil && ctx.Err() == nil {
		_, _ = look(ctx) // a login may have noticed first
	}
	if ended != nil && ctx.Err() == nil {
		return ended
	}
	return err
}

// lastWords returns the last line of a container's init, or else the node's reason for the guest's end.
func lastWords(ctx context.Context, op api.OperatorClient, cluster string, g *api.GuestStatus) string {
	const budget, tailBytes = 10 * time.Second, 32 << 10 // a panic may follow that line
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), budget)
	defer cancel()
	var console []byte
	stream, err := op.Console(ctx, &api.ConsoleRequest{Cluster: cluster, Guest: g.GetName(), Tail: tailBytes})
	for err == nil {
		var chunk *api.ConsoleChunk
		chunk, err = stream.Recv()
		console = append(console, chunk.GetData()...)
	}
	words := g.GetReason()
	for line := range strings.Lines(string(console)) {
		if said, is := strings.CutPrefix(line, plan.Prefix); is {
			words = strings.TrimSpace(said)
		}
	}
	return text.Shown(words)
}
