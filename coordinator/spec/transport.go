package spec

import "slices"

// Transport says what carries the frames between the cards of a network.
type Transport string

// The transports.
const (
	TransportSwitch Transport = ""       // the data plane's switch; the default
	TransportKernel Transport = "kernel" // the kernels of the nodes, with VXLAN between them
	TransportAuto   Transport = "auto"   // one of the others, which the first start chooses
)

// maxQueues is the limit of api.NICSpec.Queues.
const maxQueues = 16

// String returns the transport's name in a specification.
func (t Transport) String() string {
	if t == TransportSwitch {
		return "switch"
	}
	return string(t)
}

// decodeTransport reads the keys transport and queues of a network whose other keys have been read.
func (n *Network) decodeTransport(f map[string]place) {
	if p, given := f["transport"]; given {
		usual := TransportSwitch.String()
		if word := p.oneOf(usual, string(TransportKernel), string(TransportAuto)); word != usual {
			n.Transport = Transport(word)
		}
		if n.Bridge != "" {
			p.problem("a network can have a transport or be a bridge, not both")
		}
	}
	if p, given := f["queues"]; given {
		if queues := p.number(1, maxQueues); queues > 1 {
			n.Queues = queues
		}
		if n.Transport == TransportSwitch {
			p.problem("needs the transport kernel or auto")
		}
	}
}

// InKernel reports whether a network has the transport kernel.
func (s *Spec) InKernel() bool {
	return slices.ContainsFunc(s.Networks, func(n Network) bool { return n.Transport == TransportKernel })
}

// FitsMTU reports whether the network can do with an MTU of at most limit.
func (n Network) FitsMTU(limit uint32) bool { return n.MTU <= limit || n.OpenMTU && limit >= minMTU }

// UseKernel gives the network the transport kernel, and the MTU limit unless it has one.
func (n *Network) UseKernel(limit uint32) {
	if n.Transport = TransportKernel; n.OpenMTU {
		n.MTU, n.OpenMTU = min(limit, maxMTU), false
	}
}
