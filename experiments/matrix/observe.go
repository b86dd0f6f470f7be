package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
)

// state is what Fermata shows about the cluster, and what exists.
type state struct {
	printed.Cluster

	checkpoints []string // oldest first
	machines    []int    // process IDs of all QEMUs
}

// keeps reports whether the guests are still those of before. A rollback may put new ones into the same processes.
func (s state) keeps(before state) bool {
	return slices.Equal(s.machines, before.machines) &&
		slices.EqualFunc(s.Guests, before.Guests, func(a, b printed.Guest) bool { return a.Epoch == b.Epoch })
}

// running returns the process IDs of the guests that are shown as running, sorted.
func (s state) running() (pids []int) {
	for _, g := range s.Guests {
		if g.State == "running" {
			pids = append(pids, g.PID)
		}
	}
	return slices.Sorted(slices.Values(pids))
}

// spread reports whether each guest is on a node of its own.
func (s state) spread() bool {
	nodes := map[string]bool{}
	for _, g := range s.Guests {
		nodes[g.Node] = true
	}
	return len(nodes) == guestCount
}

// rest waits until nothing changes any more without a command, and what Fermata shows is true.
func (b *rig) rest(ctx context.Context) (s state, err error) {
	err = until(ctx, "the cluster to come to rest", func() (err error) {
		s, err = b.look(ctx)
		return err
	})
	return s, err
}

// look returns an error unless the cluster is at rest.
func (b *rig) look(ctx context.Context) (s state, err error) {
	ask := func(into any, args ...string) error {
		return b.lab.Command(ctx, io.Discard, into, append(args, "-o", "json")...)
	}
	var ops printed.Operations
	if err := ask(&ops, "operations", "list", "--last", "1"); err != nil {
		return s, err
	}
	for _, op := range ops.Operations {
		if op.State == "running" {
			return s, fmt.Errorf("operation %s runs", op.ID)
		}
	}
	if err := ask(&s.Cluster, "cluster", "show", clusterName); err != nil {
		return s, err
	}
	switch {
	case len(s.Leftovers) > 0:
		return s, fmt.Errorf("%d guests of an earlier incarnation are left", len(s.Leftovers))
	case s.Recovery.Phase == "abandoned":
	case s.Recovery.Phase != "", s.State != "running" && s.State != "stopped" && s.State != "broken":
		return s, fmt.Errorf("the cluster is %s (%s), its recovery %q", s.State, s.Reason, s.Recovery.Phase)
	}
	if s.machines, err = labrun.Machines(b.lab.Dir); err != nil {
		return s, err
	}
	if !slices.Equal(s.running(), s.machines) {
		return s, fmt.Errorf("the cluster is %s with the processes %v, but %v exist", s.State, s.running(), s.machines)
	}
	var list printed.Checkpoints
	err = ask(&list, "checkpoints", "list", clusterName)
	for _, c := range list.Checkpoints {
		s.checkpoints = append(s.checkpoints, c.ID)
	}
	return s, err
}

// consoles returns the paths of all consoles. They are read directly, because that works during any fault.
func (b *rig) consoles() []string {
	paths, _ := filepath.Glob(filepath.Join(b.lab.Dir, "nodes", "*", "state", "guests", "*", "console.log")) // well-formed
	return paths
}

// watchSilence watches the consoles until longest is called. That returns the longest time between two outputs
// of a guest, by the host's clock.
func (b *rig) watchSilence() (longest func() time.Duration) {
	type output struct {
		size int64
		at   time.Time
	}
	var most time.Duration
	var watching sync.WaitGroup
	end := make(chan struct{})
	watching.Go(func() {
		last := map[uint64]output{} // by inode, because each incarnation has a new file
		for {
			for _, path := range b.consoles() {
				var st syscall.Stat_t
				if syscall.Stat(path, &st) != nil || st.Size == last[st.Ino].size {
					continue
				}
				now := output{st.Size, time.Unix(st.Mtim.Unix())}
				if before, known := last[st.Ino]; known && now.size > before.size {
					most = max(most, now.at.Sub(before.at))
				}
				last[st.Ino] = now
			}
			select {
			case <-end:
				return
			case <-time.After(tick):
			}
		}
	})
	return sync.OnceValue(func() time.Duration {
		close(end)
		watching.Wait()
		return most
	})
}

// canaries waits until every guest has received more from the others, and returns an error if one has ever
// missed a message, or has got one twice, out of order or damaged.
func (b *rig) canaries(ctx context.Context) error {
	first := map[string]uint64{}
	return labrun.Poll(ctx, restBudget, "messages for all guests", func() (bool, error) {
		moved := 0
		for _, path := range b.consoles() {
			console, _ := os.ReadFile(path) // without it, the guest has not moved
			switch c := labrun.LastCanary(console); {
			case c.Missing+c.Doubled+c.Reordered+c.Corrupt > 0:
				return false, fmt.Errorf("canary: %+v", c)
			case c == guests.CanaryStatus{}:
			case first[path] == 0:
				first[path] = c.Received
			case c.Received > first[path]:
				moved++
			}
		}
		return moved == guestCount, nil
	})
}
