package tier

import (
	"bytes"
	"io"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/failpoint"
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
	s, ctx := srv.s, stream.Context()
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
	if err := receivePacks(stream, s.packFS(p.key.Chain, true)); err != nil {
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

// receivePacks stores the packs in the rest of a stream.
func receivePacks(stream keepStream, to *packFS) error {
	next, streamErr := stream.Recv()
	for streamErr == nil {
		id, err := packID(next.GetChunk().GetPack())
		if err != nil {
			return err
		}
		err = to.receive(id, func(w io.Writer) error {
			for ; streamErr == nil && bytes.Equal(next.GetChunk().GetPack(), id[:]); next, streamErr = stream.Recv() {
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
			return err
		}
	}
	if streamErr == io.EOF {
		return nil
	}
	return streamErr
}

// FetchPack implements api.PartnerServer.
func (srv partnerServer) FetchPack(req *api.TierPack, stream grpc.ServerStreamingServer[api.PackChunk]) error {
	id, err := packID(req.GetId())
	if err != nil {
		return err
	}
	return srv.s.readCopy(id, stream.Send)
}
