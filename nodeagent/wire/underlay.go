package wire

import (
	"errors"
	"sync"

	"fermata/internal/kernelnet"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// KernelNetwork enables the transport kernel on a node.
type KernelNetwork struct {
	Interface string // on which the nodes exchange frames; empty: the node does not offer the transport
	Port      uint16 // UDP; 0: 4789
}

// offer is what the agent has learnt about the transport kernel.
type offer struct {
	mu      sync.Mutex
	probed  bool   // the kernel has all that is needed
	problem string // the last one that was logged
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
	if err == nil && !w.offer.probed {
		err = kernelnet.Probe()
		w.offer.probed = err == nil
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

// KernelOffer returns NodeInfo.KernelNetwork.
func (w *Wire) KernelOffer() *api.KernelNetwork {
	u, err := w.underlay()
	if err != nil {
		return nil
	}
	return &api.KernelNetwork{Address: u.Address.String(), Port: uint32(u.Port), Mtu: uint32(u.MTU)}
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
