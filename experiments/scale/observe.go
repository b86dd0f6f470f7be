package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

const (
	budget    = 2 * time.Minute // of each wait
	pollEvery = 100 * time.Millisecond
	// idleFor is the time in which every node renews its lease once.
	idleFor = 10 * time.Second / 3
)

// spread returns the specification of a cluster whose guests are on different nodes.
func spread(cluster string, guests int) []byte {
	return fmt.Appendf(nil, "name: %s\nguests: [{count: %d, prefix: g, memory: 64MiB, kernel: /k}]\nplacement: {anti_affinity: required}\n", cluster, guests)
}

// observe takes all measurements of a site whose processes have been started.
func (s *site) observe(ctx context.Context, o options) (r row, err error) {
	r.Nodes = s.nodes
	if _, err := s.operator.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: spread(name, s.nodes)}); err != nil {
		return r, err
	}
	begun := time.Now()
	if _, err := follow(s.operator.StartCluster(ctx, &api.StartClusterRequest{Name: name})); err != nil {
		return r, fmt.Errorf("start the cluster: %w", err)
	}
	r.StartS = time.Since(begun).Seconds()
	s.note("%d nodes: started in %.1f s", s.nodes, r.StartS)
	if err := s.checkpoint(ctx, &row{}); err != nil { // stores the guests' pages
		return r, err
	}
	if !o.quick { // until the heartbeats have nothing new to tell
		if err := wait.For(ctx, 2*idleFor); err != nil {
			return r, err
		}
	}
	idle, err := s.cpu(func() error { return wait.For(ctx, idleFor) })
	if err != nil {
		return r, err
	}
	r.IdleCPUPercent = 100 * idle.Seconds() / idleFor.Seconds()
	if err := s.checkpoints(ctx, o.n, &r); err != nil {
		return r, err
	}
	if r.PeakMiB, err = result.MemoryMiB(s.coordinator.Process.Pid, "VmHWM"); err != nil {
		return r, err
	}
	for range o.restarts {
		if err := s.restart(ctx, &r); err != nil {
			return r, err
		}
	}
	s.note("last cut after %s ms, commit after %s ms; all nodes registered after %s s", r.LastCutMS, r.CommitMS, r.RegisteredS)
	return r, s.checkpoint(ctx, &row{}) // the cluster has survived the restarts
}

func (s *site) checkpoints(ctx context.Context, n int, r *row) error {
	s.traffic.messages.Store(0)
	s.traffic.bytes.Store(0)
	s.calls.Take()
	used, err := s.cpu(func() (err error) {
		for i := 0; i < n && err == nil; i++ {
			s.dirty(i)
			err = s.checkpoint(ctx, r)
		}
		return err
	})
	each := float64(n * s.nodes)
	r.Calls = float64(s.calls.Take().Calls) / each
	r.Messages, r.Bytes, r.CPUMS = float64(s.traffic.messages.Load())/each, float64(s.traffic.bytes.Load())/each, result.Milliseconds(used)/each
	return err
}

// dirty gives the guest of each node a page that the repository does not have.
func (s *site) dirty(turn int) {
	for node, a := range s.agents {
		for _, guest := range a.Guests(name) {
			a.Write(name, guest, 0, fmt.Appendf(nil, "turn %d of node %d", turn, node))
		}
	}
}

func (s *site) checkpoint(ctx context.Context, r *row) error {
	begun := time.Now()
	last, err := follow(s.operator.TakeCheckpoint(ctx, &api.CheckpointRequest{Cluster: name}))
	if err != nil {
		return fmt.Errorf("checkpoint: %w", err)
	}
	r.CommitMS = append(r.CommitMS, result.Milliseconds(time.Since(begun)))
	var cut int64
	nodes := map[string]bool{}
	for _, g := range last.GetCheckpoint().GetGuests() {
		cut, nodes[g.GetNode()] = max(cut, g.GetStoppedUnixNs()), true
	}
	if len(nodes) != s.nodes {
		return fmt.Errorf("the checkpoint has guests of %d nodes", len(nodes))
	}
	r.SkewMS = append(r.SkewMS, float64(last.GetCheckpoint().GetSkewUs())/1000)
	r.LastCutMS = append(r.LastCutMS, result.Milliseconds(time.Unix(0, cut).Sub(begun)))
	return nil
}

func (s *site) restart(ctx context.Context, r *row) error {
	if err := s.stopCoordinator(); err != nil {
		return err
	}
	begun := time.Now()
	if err := s.startCoordinator(); err != nil {
		return err
	}
	all, err := s.awaitNodes(ctx, begun)
	r.RegisteredS = append(r.RegisteredS, all.Sub(begun).Seconds())
	return err
}

// awaitNodes waits until all nodes have registered after a time, and returns when that was first seen.
func (s *site) awaitNodes(ctx context.Context, after time.Time) (time.Time, error) {
	err := labrun.Poll(ctx, budget, "all nodes to register", func() (bool, error) {
		list, _ := s.operator.ListNodes(ctx, &api.ListNodesRequest{}) // which fails until the coordinator serves
		heard := 0
		for _, n := range list.GetNodes() {
			if n.GetAlive() && time.Unix(0, n.GetLastSeenUnixNs()).After(after) {
				heard++
			}
		}
		return heard == s.nodes, nil
	})
	return time.Now(), err
}

// cpu returns the processor time that the coordinator uses while do runs.
func (s *site) cpu(do func() error) (time.Duration, error) {
	pid := []int{s.coordinator.Process.Pid}
	before, err1 := labrun.CPUTime(pid)
	err := do()
	after, err2 := labrun.CPUTime(pid)
	return after - before, errors.Join(err, err1, err2)
}

// follow returns the last event of an operation.
func follow(events grpc.ServerStreamingClient[api.Event], err error) (last *api.Event, _ error) {
	for err == nil {
		var e *api.Event
		if e, err = events.Recv(); err == nil {
			last = e
		}
	}
	if errors.Is(err, io.EOF) {
		return last, nil
	}
	return nil, err
}
