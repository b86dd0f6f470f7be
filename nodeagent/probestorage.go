package nodeagent

import (
	"context"

	"google.golang.org/grpc"

	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm/qemu"
)

// ProbeStorage implements api.NodeServer.
func (s *nodeServer) ProbeStorage(stream grpc.BidiStreamingServer[api.ProbeStorageRequest, api.StorageProbe]) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	if err := api.CheckProbeBytes(req.GetBytes()); err != nil {
		return err
	}
	cfg := &s.agent.cfg
	found := &api.StorageProbe{Node: cfg.Name, Settings: &api.NodeSettings{
		CaptureBytes: uint64(cfg.CaptureBytes), WriteBytesPerSecond: uint64(cfg.Repository.WriteBytesPerSecond),
		Direct: cfg.Repository.Direct, NoPacing: cfg.NoPacing, FabricPlaintext: cfg.Plaintext || cfg.FabricPlaintext,
		Spills: s.agent.rounds.Budget.Spills(), TransparentHugePages: s.agent.keeper.AnonymousRAM && qemu.AnonymousIsHuge(),
	}}
	written := func() error {
		if err := stream.Send(found); err != nil {
			return err
		}
		_, err := stream.Recv()
		return err
	}
	probe := storage.Probe{
		Dir: cfg.Repository.Dir, Node: cfg.Name, Bytes: req.GetBytes(), Metadata: req.GetMetadata(), Written: written,
	}
	if err := s.probe(stream.Context(), probe, found); err != nil {
		found.Problem = text.OneLine(err)
	}
	return stream.Send(found)
}

func (s *nodeServer) probe(ctx context.Context, probe storage.Probe, found *api.StorageProbe) error {
	if problem := s.agent.storage.Problem(); problem != "" {
		return fault.New(fault.Unavailable, "it cannot use its repository: %s", problem)
	}
	return s.prober.Run(ctx, probe, found)
}
