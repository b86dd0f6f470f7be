package access

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
)

const (
	// longestWatch is how long before its end a wait begins to watch the guests that are not ready. A slow boot has
	// silent phases of a minute or more.
	longestWatch = 3 * time.Minute
	// signsBudget limits one look at the guests, and signsAtOnce its calls.
	signsBudget = 10 * time.Second
	signsAtOnce = 16
)

// signs are what can be seen of a boot without a login.
type signs struct{ consoleBytes, resets uint64 }

// signsOf returns the signs of guests of one cluster. It leaves out those that it cannot see.
func signsOf(ctx context.Context, op api.OperatorClient, guests []Guest) map[Guest]signs {
	all := map[Guest]signs{}
	if len(guests) == 0 {
		return all
	}
	ctx, cancel := context.WithTimeout(ctx, signsBudget)
	defer cancel()
	c, err := op.GetCluster(ctx, &api.GetClusterRequest{Name: guests[0].Cluster})
	if err != nil {
		return all
	}
	resets := map[string]uint64{}
	for _, g := range c.GetGuests() {
		resets[g.GetName()] = g.GetResets().GetCount()
	}
	var mu sync.Mutex // guards all
	var group errgroup.Group
	group.SetLimit(signsAtOnce)
	for _, g := range guests {
		group.Go(func() error {
			req := &api.ConsoleRequest{Cluster: g.Cluster, Guest: g.Name, Tail: 1}
			if size, err := remote.ReadConsole(ctx, op, req, nil); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all[g] = signs{size, resets[g.Name]}
			}
			return nil
		})
	}
	_ = group.Wait() // none fails
	return all
}

// watch returns for how long at its end a wait watches the guests.
func (w Wait) watch() time.Duration { return min(w.Timeout/2, longestWatch) }

// diagnose returns the hint for a guest without a login. before has the signs from the beginning of the watch, and
// longer is the hint that gives it more time.
func (w Wait) diagnose(ctx context.Context, op api.OperatorClient, g Guest, before map[Guest]signs,
	longer string) string {
	const needs = "its image needs cloud-init and sshd"
	see := fmt.Sprintf("see fermata cluster console %s %s", g.Cluster, g.Name)
	then, seenThen := before[g]
	now, seenNow := signsOf(ctx, op, []Guest{g})[g]
	switch {
	case !seenThen || !seenNow:
		return fmt.Sprintf("%s; %s; if it is only slow, %s", needs, see, longer)
	case now.resets > then.resets:
		return fmt.Sprintf("it has reset in the last %s, so it may crash at each boot; %s; if not, %s",
			w.watch(), see, longer)
	case now.consoleBytes != then.consoleBytes:
		return fmt.Sprintf("its console has grown in the last %s, so it may only be slow, as guests are without KVM; %s",
			w.watch(), longer)
	case now.consoleBytes == 0:
		see = fmt.Sprintf("see fermata cluster screenshot %s %s", g.Cluster, g.Name)
	}
	return fmt.Sprintf("its console has been silent for %s; %s; %s; if it is only slow, %s", w.watch(), needs, see, longer)
}
