package tier

import (
	"bytes"
	"io"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// Register adds the services Tier and Partner to a server.
func (s *Store) Register(server *grpc.Server) {
	api.RegisterPartnerServer(server, partnerServer{s: s})
	api.RegisterTierServer(server, tierServer{s: s})
}

// partnerServer serves other agents.
type partnerServer struct {
	api.UnimplementedPartnerServer
	s *Store
}

type keepStream = grpc.ClientStreamingServer[api.KeepPartRequest, api.KeepPartReply]

// KeepPart implements api.PartnerServer.
func (srv partnerServer) KeepPart(stream keepStream) error {
	return srv.s.keep(stream, func(first part, last *api.TierPart) (part, error) {
		if last != nil {
			return part{}, fault.New(fault.Invalid, "a second part follows the packs")
		}
		return first, nil
	})
}

// StreamPart implements api.PartnerServer.
func (srv partnerServer) StreamPart(stream keepStream) error {
	return srv.s.keep(stream, func(first part, last *api.TierPart) (part, error) {
		p, err := checkPart(last)
		if err != nil || p.key != first.key {
			return part{}, fault.New(fault.Invalid, "the packs are not followed by the part that was announced")
		}
		return p, srv.s.reachable() // the first message may have come long ago
	})
}

// keep stores the packs of a stream, and then the part that choose returns, if the node has all packs of that. choose
// gets the parts in the first message and after the packs. Packs that no part names go when keep returns.
func (s *Store) keep(stream keepStream, choose func(first part, last *api.TierPart) (part, error)) error {
	ctx := stream.Context()
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	p, err := checkPart(first.GetPart())
	if err != nil {
		return err
	}
	if err := identity.RequireName(ctx, p.key.Node); err != nil {
		return err
	}
	s.Trim(p.key.Cluster, first.GetKeep().Domain())
	end, err := s.use(p.key.Chain)
	if err != nil {
		return err
	}
	defer end()
	last, err := receivePacks(stream, s.packFS(p.key.Chain, true))
	if err != nil {
		return err
	}
	if p, err = choose(p, last); err != nil {
		return err
	}
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeKeepPart); err != nil {
		return err
	}
	reply := &api.KeepPartReply{Missing: s.missing(p), Crowded: s.crowded()}
	if len(reply.Missing) == 0 {
		if err := s.add(p); err != nil {
			return err
		}
	}
	return stream.SendAndClose(reply)
}

// receivePacks stores the packs in a stream, up to its end or to a part, which it returns.
func receivePacks(stream keepStream, to *packFS) (*api.TierPart, error) {
	next := &incoming{KeepPartRequest: &api.KeepPartRequest{}}
	streamErr := stream.RecvMsg(next)
	for streamErr == nil && next.GetPart() == nil {
		id, err := packID(next.GetChunk().GetPack())
		if err != nil {
			return nil, err
		}
		err = to.receive(id, func(w io.Writer) error {
			for ; streamErr == nil && bytes.Equal(next.GetChunk().GetPack(), id[:]); streamErr = stream.RecvMsg(next) {
				if _, err := w.Write(next.GetChunk().GetData()); err != nil {
					return err
				}
			}
			if streamErr == io.EOF {
				return nil
			}
			return streamErr
		})
		if err != nil {
			return nil, err
		}
	}
	if streamErr == io.EOF {
		return nil, nil
	}
	return next.GetPart(), streamErr
}

// FetchPack implements api.PartnerServer.
func (srv partnerServer) FetchPack(req *api.TierPack, stream grpc.ServerStreamingServer[api.PackChunk]) error {
	id, err := packID(req.GetId())
	if err != nil {
		return err
	}
	return srv.s.readCopy(id, stream.Send)
}
