package dataplane

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fencer"
	"fermata/protocol/identity"
)

var (
	// errOtherSettings means that the process was started with other settings.
	errOtherSettings = errors.New("the data plane runs with other settings")
	// errOtherVersion means that the process speaks another version of the protocol.
	errOtherVersion = errors.New("the data plane speaks another version of the protocol")
)

// Settings configure the process. The first agent sets them. Later agents must send the same
// values, except for those that may change while guests use the fabric.
type Settings struct {
	Node   string `json:"node"`
	Listen string `json:"listen"` // host:port on which other nodes reach the fabric

	// Identity names the files of the node's certificate. With Plaintext, links use bare TCP.
	Identity  identity.Files `json:"identity"`
	Plaintext bool           `json:"plaintext"`

	// LogLevel, LogJSON and FrameBytes may change; each agent's values apply from then on.
	// FrameBytes bounds the memory of all frames together; 0 selects the fabric's default.
	LogLevel   string `json:"log_level"`
	LogJSON    bool   `json:"log_json,omitempty"`
	FrameBytes int64  `json:"frame_bytes"`

	// Revocations is the agent's file with the revoked certificates, which lose their links. It may change, too.
	Revocations string `json:"revocations,omitempty"`
}

// fixed returns the settings that must not change.
func (s Settings) fixed() Settings {
	s.LogLevel, s.LogJSON, s.FrameBytes, s.Revocations = "", false, 0, ""
	return s
}

// fabricConfig returns the configuration of a fabric with these settings, and its identity or nil. The
// fabric will own the listener.
func (s Settings) fabricConfig(incarnation string, l net.Listener, log hclog.Logger) (fabric.Config, *identity.Identity, error) {
	var id *identity.Identity
	if !s.Plaintext {
		var err error
		if id, err = identity.Load(s.Identity.Cert, s.Identity.Key, s.Identity.CA); err != nil {
			return fabric.Config{}, nil, err
		}
	}
	cfg := FabricConfig(s.Node, incarnation, l, id, log)
	cfg.TotalBytes = s.FrameBytes
	s.followRevocations(id)
	return cfg, id, nil
}

func (s Settings) followRevocations(id *identity.Identity) {
	if id != nil && s.Revocations != "" {
		id.FollowRevocations(s.Revocations)
	}
}

// FabricConfig returns the configuration of a node's fabric. Its links authenticate both ends
// with id. If id is nil, they use bare TCP.
func FabricConfig(node, incarnation string, l net.Listener, id *identity.Identity, log hclog.Logger) fabric.Config {
	cfg := fabric.Config{Node: node, Incarnation: incarnation, Listener: l, Plaintext: id == nil, Logger: log}
	if id != nil {
		cfg.ServerTLS = id.Server(identity.RoleAgent)
		cfg.ClientTLS = func(node string) *tls.Config { return id.Client(identity.RoleAgent, node) }
		cfg.AfterRevocation = id.AfterRevocation
		cfg.PeerName = func(cs tls.ConnectionState) (string, error) {
			peer, err := identity.PeerOf(cs)
			if err != nil {
				return "", fmt.Errorf("identify the peer of a link: %w", err)
			}
			return peer.Name, nil
		}
	}
	return cfg
}

// Inside is a fabric in the agent's own process. It ends with the agent.
type Inside struct{ *fabric.Fabric }

// Belongs implements Plane. It does nothing, because the fabric does not outlive its agent.
func (Inside) Belongs(string, string, Process) error { return nil }

// Fence implements Plane. It does nothing, because the agent has a fencer of its own.
func (Inside) Fence([]fencer.Order) error { return nil }

// Orders implements Plane.
func (Inside) Orders() ([]fencer.Order, error) { return nil, nil }

// Gate implements Plane. Like SendMarkers and ChannelState, it does not block, so it ignores the
// context.
func (i Inside) Gate(_ context.Context, cluster, guest string, limit time.Duration) (time.Duration, error) {
	return i.Fabric.Gate(cluster, guest, limit)
}

// Refill implements Plane.
func (i Inside) Refill(_ context.Context, cluster, guest string) error {
	return i.Fabric.Refill(cluster, guest)
}

// SendMarkers implements Plane.
func (i Inside) SendMarkers(_ context.Context, cluster string, epoch uint64) error {
	return i.Fabric.SendMarkers(cluster, epoch)
}

// ChannelState implements Plane.
func (i Inside) ChannelState(_ context.Context, cluster string, epoch uint64) (map[fabric.PortKey][][]byte, error) {
	return i.Fabric.ChannelState(cluster, epoch)
}

var _ Plane = Inside{}
