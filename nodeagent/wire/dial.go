package wire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"

	"fermata/nodeagent/gateway"
	"fermata/nodeagent/internal/gatewayctl"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/subnet"
)

// ConnectGuest opens a TCP connection to a port of a guest of this node, on its first card that has a gateway. ctx
// bounds only the opening. The connection survives checkpoints, and ends with the cluster's incarnation.
//
// Read returns io.EOF only if the guest has ended its output, and Close without CloseWrite resets the connection. With
// a gateway of release 78b78aa6, though, both sides may take a reset for an ordinary end.
//
// On error: class unavailable says that a later attempt may succeed. It wraps gateway.ErrRefused or
// gateway.ErrUnanswered if the guest is the reason.
func (w *Wire) ConnectGuest(ctx context.Context, cluster, name string, port uint16) (attach.Duplex, error) {
	return w.Connect(ctx, &api.AttachTarget{Cluster: cluster, Guest: name, Port: uint32(port)})
}

// Connect is ConnectGuest for the port of a target, which may be a forwarded one, or one of UDP.
func (w *Wire) Connect(ctx context.Context, to *api.AttachTarget) (attach.Duplex, error) {
	r, err := w.routeTo(to.GetCluster(), to.GetGuest(), uint16(to.GetPort()))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*gateway.DialBudget)
	defer cancel()
	report, err := w.offersOf(ctx, r.cluster, r.network)
	var kind string
	switch {
	case err != nil:
		return nil, err
	case to.GetUdp() && !report.Forwards:
		return nil, w.gatewayTooOld(r.network, "UDP ports")
	case to.GetUdp():
		kind = gatewayctl.Datagrams
	case to.GetForwarded() && report.Forwards:
		kind = gatewayctl.Forwarded
	case report.Frames:
		kind = gatewayctl.Framed
	}
	control, err := w.dialThrough(ctx, r, kind)
	switch {
	case err != nil:
		return nil, err
	case report.Frames:
		return gatewayctl.NewConn(control), nil
	default:
		return control, nil
	}
}

// DialGuest is like ConnectGuest, but returns a plain socket, which cannot carry a reset.
//
// Deprecated: Use ConnectGuest.
func (w *Wire) DialGuest(ctx context.Context, cluster, name string, port uint16) (*net.UnixConn, error) {
	r, err := w.routeTo(cluster, name, port)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*gateway.DialBudget)
	defer cancel()
	return w.dialThrough(ctx, r, "")
}

// route is the way to a port of a guest.
type route struct {
	cluster journal.Cluster
	network subnet.Network
	guest   string
	to      netip.AddrPort
}

func (w *Wire) routeTo(cluster, name string, port uint16) (route, error) {
	g, err := w.Host.Find(cluster, name)
	if err != nil {
		return route{}, err
	}
	rec := w.Host.Cluster(cluster).Record()
	for _, card := range g.Spec.GetNics() {
		for _, n := range rec.Gateways {
			if address, known := n.AddressOf(name); known && n.Name == card.GetNetwork() {
				return route{cluster: rec, network: n, guest: name, to: netip.AddrPortFrom(address, port)}, nil
			}
		}
	}
	return route{}, fault.WithHint(
		fault.New(fault.Invalid, "guest %s of cluster %s is on no network with a gateway", name, cluster),
		"give one of its networks `gateway: true`, and start the cluster anew")
}

func (w *Wire) askGateway(ctx context.Context, rec journal.Cluster, n subnet.Network) (gatewayctl.Report, error) {
	control, err := w.dialGateway(rec, n)
	if err != nil {
		return gatewayctl.Report{}, err
	}
	report, err := gatewayctl.Ask(ctx, control)
	return report, errors.Join(err, control.Close())
}

// offersOf returns a report that says what a gateway understands.
func (w *Wire) offersOf(ctx context.Context, rec journal.Cluster, n subnet.Network) (gatewayctl.Report, error) {
	// An old gateway may have been replaced since the latest report, but never by an old one.
	if report := w.refusalCounts()[rec.Name][n.Name]; report.Forwards {
		return report, nil
	}
	report, err := w.askGateway(ctx, rec, n)
	if err != nil {
		return report, w.gatewayDown(n, err)
	}
	return report, nil
}

func (w *Wire) gatewayTooOld(n subnet.Network, what string) error {
	return fault.WithHint(
		fault.New(fault.Mismatch, "the gateway of network %s on node %s is too old for %s", n.Name, w.Host.Node, what),
		"take a checkpoint and restart the cluster, which replaces it")
}

func (w *Wire) gatewayDown(n subnet.Network, err error) error {
	return fault.Wrap(fault.Unavailable, err, "the gateway of network %s on node %s is down", n.Name, w.Host.Node)
}

func (w *Wire) dialThrough(ctx context.Context, r route, kind string) (*net.UnixConn, error) {
	control, err := w.dialGateway(r.cluster, r.network)
	if err != nil {
		return nil, w.gatewayDown(r.network, err)
	}
	if kind != "" {
		_, err = io.WriteString(control, kind) // a new socket has room for it
	}
	if err == nil {
		err = gateway.Dial(ctx, control, r.to)
	}
	if err == nil {
		return control, nil
	}
	if errors.Is(err, gateway.ErrUnanswered) {
		err = fmt.Errorf("%w within %s: the guest is not up, or has not asked for its address by DHCP",
			err, gateway.DialBudget)
	}
	return nil, fault.Wrap(fault.Unavailable, errors.Join(err, control.Close()),
		"connect to port %d of guest %s (%s)", r.to.Port(), r.guest, r.to.Addr())
}
