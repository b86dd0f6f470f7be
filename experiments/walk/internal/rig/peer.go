package rig

import (
	"context"
	"crypto/tls"
	"net"

	"google.golang.org/grpc"

	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/identity"
)

func (h *Host) identity() (*identity.Identity, error) {
	prefix := h.rig.Path("certs", h.Name)
	return identity.Load(prefix+".crt", prefix+".key", h.rig.Path("certs", identity.CACertFile))
}

// DialAgent connects to the agent of a node, as the rig's coordinator does.
func (h *Host) DialAgent() (*grpc.ClientConn, error) {
	id, err := h.rig.Head.identity()
	if err != nil {
		return nil, err
	}
	return grpc.NewClient("passthrough:///"+h.address+":7420",
		append(faultgrpc.DialOptions(), grpc.WithNoProxy(), id.DialOption(identity.RoleAgent, h.Name))...)
}

// FabricAddress returns that of the node's data plane.
func (h *Host) FabricAddress() string { return h.address + ":7421" }

// DialFabric connects to the data plane of a node, as that of another node does.
func (h *Host) DialFabric(ctx context.Context, from *Host, plain bool) (net.Conn, error) {
	id, err := from.identity()
	if err != nil {
		return nil, err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", h.FabricAddress())
	if err != nil || plain {
		return conn, err
	}
	return tls.Client(conn, id.Client(identity.RoleAgent, h.Name)), nil
}
