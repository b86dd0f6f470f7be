package wire

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"fermata/nodeagent/admission"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/gateway"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/subnet"
	"fermata/protocol/thread"
	"fermata/protocol/wait"
)

const (
	// gatewayLook is the time between two looks at whether the gateways run.
	gatewayLook = time.Second
	// portBudget is how long a gateway that has lost its wire may take to give up its forwarded ports.
	portBudget = 3 * time.Second
	portPause  = 20 * time.Millisecond
)

// Gateways configures the gateways of a node.
type Gateways struct {
	Site     gateway.Site
	UID, GID uint32 // as whom they run; 0: the agent's user

	Jobs admission.Dir // in which they get sockets for the anchors of batch jobs
}

// CheckGateways refuses the gateways of a request if the site does not allow them or a port is in use.
func (w *Wire) CheckGateways(req *api.CreateGuestsRequest) error {
	ctx, cancel := context.WithTimeout(context.Background(), portBudget)
	defer cancel()
	return w.checkGateways(ctx, req)
}

// checkGateways waits until ctx ends for the ports that the cluster's last incarnation here may still be giving up.
func (w *Wire) checkGateways(ctx context.Context, req *api.CreateGuestsRequest) error {
	networks, err := w.GatewaysOf(req)
	if err != nil {
		return err
	}
	var own []subnet.Forward
	held := false // the record outlasts the guests, and others may have taken its ports since
	if c := w.Host.Cluster(req.GetCluster()); c != nil {
		held = len(c.All()) > 0
		for _, n := range c.Record().Gateways {
			own = append(own, n.Forwards...)
		}
	}
	for _, n := range networks {
		for _, f := range n.Forwards {
			var l *os.File
			var listenErr error
			switch {
			case !slices.ContainsFunc(own, func(o subnet.Forward) bool { return o.Listen == f.Listen }):
				l, listenErr = w.listenFor(f)
			case held: // the present incarnation gives it up
				continue
			default:
				l, listenErr = w.awaitPort(ctx, f)
			}
			if listenErr == nil {
				listenErr = l.Close()
			}
			err = errors.Join(err, listenErr)
		}
	}
	return err
}

// GatewaysOf returns the gateways of a request, if the site allows them.
func (w *Wire) GatewaysOf(req *api.CreateGuestsRequest) ([]subnet.Network, error) {
	networks, err := gateway.NetworksOf(req)
	ofJob := slices.ContainsFunc(req.GetGuests(), func(g *api.GuestSpec) bool { return g.GetJob() != nil })
	for i, n := range networks {
		switch site := w.Gateways.Site; {
		case req.GetGateways()[i].GetNatIfOffered() && (len(site.NATAllow) == 0 || ofJob && !site.NATForJobs):
			networks[i].NAT = false
		case n.NAT && len(site.NATAllow) == 0 && site.InLab:
			return nil, fault.WithHint(fault.New(fault.Denied, "network %s asks for nat, but the lab has none", n.Name),
				"end the lab, and start it again with fermata lab --nat")
		case n.NAT && len(site.NATAllow) == 0:
			return nil, fault.New(fault.Denied, "network %s asks for nat, but the agent.yaml of node %s has no nat_allow",
				n.Name, w.Host.Node)
		case n.NAT && ofJob && !site.NATForJobs:
			return nil, fault.New(fault.Denied, "network %s asks for nat, but the agent.yaml of node %s has no nat_for_jobs",
				n.Name, w.Host.Node)
		}
	}
	return networks, err
}

// StartGateways starts the gateways of a new incarnation.
func (w *Wire) StartGateways(ctx context.Context, c *guest.Cluster) error {
	w.gateways.Lock()
	defer w.gateways.Unlock()
	for _, n := range c.Record().Gateways {
		if err := w.startGateway(ctx, c, n); err != nil {
			return err
		}
	}
	return nil
}

// KeepGateways replaces gateways that have died, have lost their data plane or have outdated settings, until ctx ends.
// It also collects their counts for Refusals.
func (w *Wire) KeepGateways(ctx context.Context) {
	logged := map[string]string{}                           // the latest problem of each cluster
	_ = wait.Until(ctx, gatewayLook, func() (bool, error) { // fails only if ctx ends
		for _, c := range w.Host.Clusters() {
			switch err := w.reviveGateways(ctx, c); {
			case err == nil:
				delete(logged, c.Name)
			case err.Error() != logged[c.Name] && ctx.Err() == nil:
				logged[c.Name] = err.Error()
				w.Host.Log.Error("cannot start a gateway, retrying", "cluster", c.Name, "error", err)
			}
		}
		w.collectRefusals(ctx)
		return false, nil
	})
}

func (w *Wire) reviveGateways(ctx context.Context, c *guest.Cluster) (err error) {
	w.gateways.Lock()
	defer w.gateways.Unlock()
	if len(c.Guests()) == 0 {
		return nil
	}
	rec := c.Record()
	for _, n := range rec.Gateways {
		control, dialErr := w.dialGateway(rec, n)
		if dialErr == nil {
			err = errors.Join(err, control.Close())
			continue
		}
		if errors.Is(dialErr, syscall.EAGAIN) { // it is busy
			continue
		}
		startErr := w.startGateway(ctx, c, n)
		if startErr == nil {
			w.Host.Log.Warn("replaced a gateway: its connections are lost", "cluster", c.Name, "network", n.Name)
		}
		err = errors.Join(err, startErr)
	}
	return err
}

func (w *Wire) gatewaySettings(n subnet.Network) gateway.Settings {
	rules, _ := w.Gateways.Site.Rules() // the agent has validated them
	if !n.NAT {
		rules = nil
	}
	return gateway.Settings{Network: n, Allow: rules, UID: w.Gateways.UID, GID: w.Gateways.GID}
}

func (w *Wire) gatewayDir(cluster string) string {
	return filepath.Join(w.Host.StateDir, "gateways", cluster)
}

// atControl calls use with the address of a gateway's control socket. The name is a digest of everything that the
// gateway depends on, so one that answers there is up to date. The path leads through a descriptor of the directory,
// because an address has only 108 bytes (unix(7)).
func (w *Wire) atControl(rec journal.Cluster, n subnet.Network, use func(*net.UnixAddr) error) error {
	settings, err := json.Marshal(w.gatewaySettings(n))
	if err != nil {
		return err
	}
	sum := sha256.Sum256(fmt.Appendln(settings, rec.Epoch, w.Plane.Incarnation(), w.Gateways.Site.ForwardHost()))
	dir, err := os.Open(w.gatewayDir(rec.Name))
	if err != nil {
		return err
	}
	path := fmt.Sprintf("/proc/self/fd/%d/%x.sock", dir.Fd(), sum[:8])
	return errors.Join(use(&net.UnixAddr{Net: "unix", Name: path}), dir.Close())
}

func (w *Wire) dialGateway(rec journal.Cluster, n subnet.Network) (control *net.UnixConn, err error) {
	err = w.atControl(rec, n, func(address *net.UnixAddr) (err error) {
		control, err = net.DialUnix("unix", nil, address)
		return err
	})
	return control, err
}

// startGateway gives a network a new wire, which ends the gateway on the old one, and starts a gateway on it.
//
// Preconditions: gateways is held.
func (w *Wire) startGateway(ctx context.Context, c *guest.Cluster, n subnet.Network) (err error) {
	rec := c.Record()
	var files gateway.Files
	defer func() {
		for _, f := range append(files.Forwards, files.Wire, files.Control, files.SitePort) {
			if f != nil {
				err = errors.Join(err, f.Close())
			}
		}
		if err != nil {
			err = fmt.Errorf("start the gateway of network %s: %w", n.Name, err)
		}
	}()
	var near *os.File
	if near, files.Wire, err = fabric.NewGatewayPair(); err != nil {
		return err
	}
	err = w.Plane.AttachUplink(fabric.UplinkConfig{
		Cluster: rec.Name, Network: n.Name, Outside: n.Outside, Device: near, Gateway: subnet.Gateway(n.Prefix),
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, portBudget)
	defer cancel()
	for _, forward := range n.Forwards {
		f, err := w.awaitPort(ctx, forward)
		if err != nil {
			return err
		}
		files.Forwards = append(files.Forwards, f)
	}
	if files.SitePort, err = w.listenForJob(c, n); err != nil {
		return err
	}
	if files.Control, err = w.listenForAgent(rec, n); err != nil {
		return err
	}
	// The other networks follow from the epoch. In the name of the control socket, they would make an agent replace
	// the gateways of an older one.
	settings, own := w.gatewaySettings(n), func(o subnet.Network) bool { return o.Name == n.Name }
	settings.Others = slices.DeleteFunc(slices.Clone(rec.Gateways), own)
	start := func() error { return gateway.Start(rec.Name+"/"+n.Name, settings, files) }
	if ns := w.Gateways.Site.NATNamespace; n.NAT && ns != nil {
		return thread.InNetwork(int(ns.Fd()), start)
	}
	return start()
}

func (w *Wire) listenForAgent(rec journal.Cluster, n subnet.Network) (f *os.File, err error) {
	if err := os.MkdirAll(w.gatewayDir(rec.Name), 0o700); err != nil {
		return nil, err
	}
	err = w.atControl(rec, n, func(address *net.UnixAddr) error {
		_ = os.Remove(address.Name) // if it stays, listening fails
		l, err := net.ListenUnix("unix", address)
		if err != nil {
			return err
		}
		l.SetUnlinkOnClose(false)
		markAsOwn(address.Name)
		f, err = l.File()
		return errors.Join(err, l.Close())
	})
	return f, err
}

// awaitPort is listenFor, but tries a port that is in use until ctx ends.
func (w *Wire) awaitPort(ctx context.Context, forward subnet.Forward) (*os.File, error) {
	f, err := w.listenFor(forward)
	for errors.Is(err, syscall.EADDRINUSE) && wait.For(ctx, portPause) == nil {
		f, err = w.listenFor(forward)
	}
	return f, err
}

func (w *Wire) listenFor(forward subnet.Forward) (*os.File, error) {
	l, err := net.Listen("tcp", net.JoinHostPort(w.Gateways.Site.ForwardHost(), strconv.Itoa(int(forward.Listen))))
	if err != nil {
		return nil, fault.WithHint(fault.Wrap(fault.Exists, err, "forward port %d of node %s", forward.Listen, w.Host.Node),
			"choose another value for listen")
	}
	f, err := l.(*net.TCPListener).File()
	return f, errors.Join(err, l.Close())
}

// forgetGateways removes the sockets of gateways whose cluster has left the data plane.
func (w *Wire) forgetGateways(cluster string) error {
	w.gateways.Lock()
	defer w.gateways.Unlock()
	return w.Host.RemoveState(w.gatewayDir(cluster))
}

// CardAddress returns the address that a gateway gives a card, or "".
func CardAddress(rec journal.Cluster, card *api.NICSpec) string {
	for _, n := range rec.Gateways {
		for _, h := range n.Hosts {
			if n.Name == card.GetNetwork() && net.HardwareAddr(h.MAC[:]).String() == card.GetMac() {
				return h.Address.String()
			}
		}
	}
	return ""
}
