package wire

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"fermata/internal/kernelnet"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// KernelNetwork enables the transport kernel on a node.
type KernelNetwork struct {
	Interface string // on which the nodes exchange frames; empty: the node does not offer the transport
	Port      uint16 // UDP; 0: 4789
}

// offer is what the agent has learnt about the transport kernel.
type offer struct {
	first  sync.Once
	latest atomic.Pointer[api.KernelNetwork]

	mu      sync.Mutex
	probed  time.Time
	lacks   error  // of that probe
	problem string // the last one that was logged
}

// probe repeats a probe that has failed only once a minute, because each makes a namespace.
//
// Preconditions: mu is held.
func (o *offer) probe() error {
	if o.probed.IsZero() || o.lacks != nil && time.Since(o.probed) > time.Minute {
		o.lacks, o.probed = kernelnet.Probe(), time.Now()
	}
	return o.lacks
}

// underlay describes the node's interface as it is now. It may get its address after the agent has started.
func (w *Wire) underlay() (kernelnet.Underlay, error) {
	if w.Kernel.Interface == "" {
		return kernelnet.Underlay{}, errors.New("its agent.yaml has no kernel_network")
	}
	u, err := kernelnet.Find(w.Kernel.Interface, w.Kernel.Port)
	if err == nil && w.Process != nil && w.Process.RunsOtherBuild() {
		err = errors.New("its data plane could not hand over to the agent's build")
	}
	w.offer.mu.Lock()
	defer w.offer.mu.Unlock()
	if err == nil {
		err = w.offer.probe()
	}
	if err == nil {
		err = u.Guard() // again and again, because a network manager may remove it
	}
	if err == nil {
		w.offer.problem = ""
	} else if problem := text.OneLine(err); problem != w.offer.problem {
		w.offer.problem = problem
		w.Host.Log.Error("cannot offer the transport kernel", "error", err)
	}
	return u, err
}

// KernelOffer returns NodeInfo.KernelNetwork. Only its first call asks the kernel, whose lock for networks others may
// hold for long.
func (w *Wire) KernelOffer() *api.KernelNetwork {
	w.offer.first.Do(w.renewOffer)
	return w.offer.latest.Load()
}

// offerEvery is how often the agent looks at the node's interface.
const offerEvery = 2 * time.Second

// KeepOffer keeps KernelOffer up to date, and the guard at the interface, until ctx ends.
func (w *Wire) KeepOffer(ctx context.Context) {
	for w.Kernel.Interface != "" && wait.For(ctx, offerEvery) == nil {
		w.renewOffer()
	}
}

func (w *Wire) renewOffer() {
	var offered *api.KernelNetwork
	if u, err := w.underlay(); err == nil {
		offered = &api.KernelNetwork{Address: u.Address.String(), Port: uint32(u.Port), Mtu: uint32(u.MTU)}
	}
	w.offer.latest.Store(offered)
}

// CheckKernelNetworks refuses a request whose networks need a transport or an MTU that the node lacks.
func (w *Wire) CheckKernelNetworks(req *api.CreateGuestsRequest) error {
	_, err := w.underlayFor(req)
	return err
}

func (w *Wire) underlayFor(req *api.CreateGuestsRequest) (kernelnet.Underlay, error) {
	cards := KernelCards(req.GetGuests()...)
	if len(cards) == 0 {
		return kernelnet.Underlay{}, nil
	}
	u, err := w.underlay()
	if err != nil {
		return u, fault.Wrap(fault.Mismatch, err, "network %s has the transport kernel, which node %s does not offer",
			cards[0].Network, w.Host.Node)
	}
	for _, card := range cards {
		if int(card.Mtu) > u.MTU {
			return u, fault.New(fault.Mismatch, "network %s has the MTU %d, but interface %s of node %s allows only %d",
				card.Network, card.Mtu, u.Interface, w.Host.Node, u.MTU)
		}
	}
	return u, nil
}
