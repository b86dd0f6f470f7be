package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"fermata/coordinator/inventory"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// probeBudget limits MeasureStorage, and so the life of its files. It suffices for 4 GiB at 15 MB/s.
const probeBudget = 10 * time.Minute

// HoldBench implements api.OperatorServer.
func (s *operatorServer) HoldBench(
	_ *api.HoldBenchRequest, stream grpc.ServerStreamingServer[api.HoldBenchReply],
) error {
	_, err := led(stream.Context(), s.c, func(ctx context.Context, l *leadership) (none struct{}, _ error) {
		if !l.bench.CompareAndSwap(false, true) {
			return none, fault.WithHint(fault.New(fault.Busy, "another benchmark is running"), "wait for its end")
		}
		defer l.bench.Store(false)
		if err := stream.Send(&api.HoldBenchReply{}); err != nil {
			return none, err
		}
		<-ctx.Done()
		return none, fault.New(fault.Unavailable, "the coordinator no longer leads")
	})
	return err
}

// MeasureStorage implements api.OperatorServer. The failure of a node is part of the reply.
func (s *operatorServer) MeasureStorage(
	ctx context.Context, req *api.MeasureStorageRequest,
) (*api.MeasureStorageReply, error) {
	nodes := req.GetNodes()
	if err := errors.Join(checkRestriction(nil, nodes), api.CheckProbeBytes(req.GetBytes())); err != nil {
		return nil, err
	}
	if len(nodes) == 0 || len(slices.Compact(slices.Sorted(slices.Values(nodes)))) < len(nodes) {
		return nil, fault.New(fault.Invalid, "nodes: want at least one, and each only once")
	}
	ctx, cancel := context.WithTimeout(ctx, probeBudget)
	defer cancel()
	reply := &api.MeasureStorageReply{Nodes: make([]*api.StorageProbe, len(nodes))}
	var writing, running sync.WaitGroup
	writing.Add(len(nodes))
	for i, node := range nodes {
		running.Go(func() {
			written := sync.OnceFunc(writing.Done)
			defer written()
			found, err := s.c.probeStorage(ctx, node, req, func() { written(); writing.Wait() })
			if err != nil {
				found = &api.StorageProbe{Node: node, Problem: text.OneLine(err)}
			}
			reply.Nodes[i] = found
		})
	}
	running.Wait()
	return reply, nil
}

// probeStorage has a node write, calls between, and has it read.
func (c *Coordinator) probeStorage(
	ctx context.Context, node string, req *api.MeasureStorageRequest, between func(),
) (*api.StorageProbe, error) {
	info, err := inventory.Lookup(ctx, c.store, node)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(info.GetFeatures(), api.FeatureBench) {
		return nil, fault.New(fault.Mismatch, "its agent is too old to measure its storage; upgrade it")
	}
	client, err := c.nodes.Client(node, info.GetAddress())
	if err != nil {
		return nil, err
	}
	stream, err := client.ProbeStorage(ctx)
	if err != nil {
		return nil, err
	}
	ask := func() (*api.StorageProbe, error) {
		_ = stream.Send(&api.ProbeStorageRequest{Bytes: req.GetBytes(), Metadata: req.GetMetadata()}) // Recv has any error
		return stream.Recv()
	}
	found, err := ask()
	if err != nil || req.GetBytes() == 0 || found.GetProblem() != "" {
		return found, err
	}
	between()
	return ask()
}
