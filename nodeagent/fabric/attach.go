package fabric

import (
	"errors"
	"fmt"
	"net"
	"os"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/port"
)

// Types of package port that are part of the fabric's API.
type (
	// Port is one guest NIC on the switch.
	Port = port.Port
	// PortKey identifies a NIC within its cluster.
	PortKey = port.Key
	// PortStats counts the frames of one NIC since it was attached.
	PortStats = port.Stats
)

// PortConfig describes a NIC that Attach joins to the fabric.
type PortConfig struct {
	Cluster string // must have been created
	Network string
	Guest   string
	NIC     string
	// MAC is the NIC's configured address, which is bound to the port. The fabric
	// learns any further addresses that the guest uses.
	MAC net.HardwareAddr

	// FabricEnd and GuestEnd come from port.NewPair. Attach takes ownership of both,
	// even if it fails. GuestEnd stays open until Detach; until then it may be passed
	// to QEMU.
	FabricEnd *os.File
	GuestEnd  *os.File
	// Kernel takes their place if it is not nil. Attach takes ownership of its files likewise.
	Kernel *KernelCard

	// Gated attaches the NIC with its gate closed, for a guest that is not running yet.
	Gated bool
}

// Attach joins a NIC to its network and begins to switch its frames.
//
// On error both files are closed.
func (f *Fabric) Attach(cfg PortConfig) (*Port, error) {
	p, err := f.attach(cfg)
	if err != nil {
		err = fmt.Errorf("attach nic %s/%s of cluster %s: %w", cfg.Guest, cfg.NIC, cfg.Cluster, err)
		for _, end := range []*os.File{cfg.FabricEnd, cfg.GuestEnd} {
			if end != nil {
				err = errors.Join(err, end.Close())
			}
		}
		if cfg.Kernel != nil {
			_ = cfg.Kernel.files().Close() // its card may have closed them
		}
		return nil, err
	}
	return p, nil
}

func (f *Fabric) attach(cfg PortConfig) (_ *Port, err error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	c, err := f.clusterNamed(cfg.Cluster)
	if err != nil {
		return nil, err
	}
	n, err := c.makeNetwork(cfg.Network)
	if err != nil {
		return nil, err
	}
	key := PortKey{Guest: cfg.Guest, NIC: cfg.NIC}
	var card *kernelnet.Card
	if cfg.Kernel != nil {
		if card, err = n.kernel.attach(cfg); err != nil {
			return nil, err
		}
		defer func() {
			if err != nil {
				err = errors.Join(err, n.kernel.leave(key), card.Close())
			}
		}()
	}
	p, err := port.New(port.Config{
		Key:       key,
		Card:      card,
		Bypassed:  n.publish,
		MAC:       frame.MAC(cfg.MAC),
		Network:   n.name,
		NetworkID: n.id,
		FabricEnd: cfg.FabricEnd,
		GuestEnd:  cfg.GuestEnd,
		Gated:     cfg.Gated,
		Epoch:     c.epoch.Load(),
		Ready:     c.peered, // the guest's frames may be for guests of the peers
		Borrow:    n.switchFromPort,
		Detached:  func(p *Port) { c.dropPort(n, p) },
		Relax:     c.relax,
		Struck:    n.publishHit,
		Cut:       &c.openCut,
		Faults:    &c.faults,
		Limits:    &f.limits,
		Memory:    &f.memory,
		Sentinel:  f.sentinel,
		Logger:    f.log.With("cluster", c.name),
	})
	if err != nil {
		return nil, err
	}
	if err := c.addPort(n, p); err != nil {
		return nil, errors.Join(err, p.Discard())
	}
	p.Start()
	return p, nil
}

func (cfg PortConfig) validate() error {
	errs := []error{
		checkName("network", cfg.Network), checkName("guest", cfg.Guest), checkName("nic", cfg.NIC), port.CheckMAC(cfg.MAC),
	}
	if cfg.Kernel != nil && len(cfg.Kernel.Tap) == 0 {
		errs = append(errs, errors.New("tap: missing"))
	} else if cfg.Kernel == nil && (cfg.FabricEnd == nil || cfg.GuestEnd == nil) {
		errs = append(errs, errors.New("socket pair: one end is missing"))
	}
	return errors.Join(errs...)
}
