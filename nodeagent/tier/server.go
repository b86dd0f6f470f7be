package tier

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// tierServer serves coordinators.
type tierServer struct {
	api.UnimplementedTierServer
	s *Store
}

type updates = grpc.ServerStreamingServer[api.PersistRoundUpdate]

// ListParts implements api.TierServer.
func (srv tierServer) ListParts(ctx context.Context, id *api.TransientID) (*api.ListPartsReply, error) {
	if err := srv.s.reachable(); err != nil {
		return nil, err
	}
	repo, err := srv.s.cfg.Storage.Within(ctx)
	if err != nil {
		return nil, err
	}
	reply := &api.ListPartsReply{}
	srv.s.mu.Lock()
	for _, p := range srv.s.parts {
		if proto.Equal(p.GetId(), id) {
			reply.Parts = append(reply.Parts, &api.ListedPart{Part: p})
		}
	}
	srv.s.mu.Unlock()
	for _, listed := range reply.Parts {
		if listed.Image, err = imageOf(repo, listed.Part); err != nil {
			return nil, err
		}
	}
	return reply, nil
}

// StageParts implements api.TierServer.
func (srv tierServer) StageParts(req *api.StagePartsRequest, stream updates) error {
	return reporting(stream, func(meter *storage.Meter) (*api.NodeImage, error) {
		for _, held := range req.GetParts() {
			if err := srv.s.stage(stream.Context(), held, meter); err != nil {
				return nil, err
			}
		}
		return nil, nil
	})
}

// DrainPart implements api.TierServer.
func (srv tierServer) DrainPart(req *api.DrainPartRequest, stream updates) error {
	return reporting(stream, func(meter *storage.Meter) (*api.NodeImage, error) {
		image, err := srv.s.drain(stream.Context(), req, meter)
		if fault.ClassOf(err) == fault.Corrupt { // a reader misses the packs of a directory that has just gone away
			err = cmp.Or(srv.s.reachable(), err)
		}
		return image, err
	})
}

// TrimTier implements api.TierServer.
func (srv tierServer) TrimTier(_ context.Context, keep *api.TierKeep) (*api.TrimTierReply, error) {
	srv.s.Trim(keep.GetCluster(), keep.Domain())
	return &api.TrimTierReply{}, nil
}

// reporting reports the progress of work at regular times, also while there is none, and then its result.
func reporting(stream updates, work func(*storage.Meter) (*api.NodeImage, error)) (err error) {
	var done, total atomic.Uint64
	var image *api.NodeImage
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		image, err = work(storage.NewMeter(0, func(d, t uint64) {
			done.Store(d)
			total.Store(t)
		}))
	}()
	ticker := time.NewTicker(storage.ReportEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ended:
			if err != nil {
				return err
			}
			return stream.Send(&api.PersistRoundUpdate{Image: image})
		case <-ticker.C: // if the receiver has gone, the context of the work ends
			_ = stream.Send(&api.PersistRoundUpdate{DoneBytes: done.Load(), TotalBytes: total.Load()})
		}
	}
}
