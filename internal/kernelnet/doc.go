// Package kernelnet forwards the frames between the cards of a network in the kernel, and lets the node's switch take
// over at any time. It is the transport "kernel". PROTOCOL.md says how such a network is cut.
//
// Each cluster has a network namespace without addresses on each node (Space). There, each card has three taps, and
// each network one VXLAN device. Programs at their ingress (tc-bpf) forward every packet, so none reaches a network
// stack.
//
//	guest ─▶ its tap ─┬─ for a card of this node ──────────────────┬─▶ gate ─┬─ open ───▶ its tap ─▶ guest
//	                  ├─ for a card of a peer ─▶ count ═VXLAN═▶ count        └─ closed ─▶ hold tap     ▲
//	                  └─ all else ─▶ side tap ─▶ the switch                                  ╰─▶ the switch
//
// "All else" are frames to or from addresses that the specification does not list, such as broadcasts. A Linux bridge
// would flood those itself, and gateways and uplinks would then need a second implementation.
//
// The agent builds a network (Space.Build) and makes the guests' taps, which QEMU holds. The data plane finds the
// network through such a tap (Open), and attaches cards. Routes, gates and counts are in maps that the devices keep
// alive, so frames flow while neither process runs. The kernel removes everything when the last tap is closed.
//
// # The gate
//
// A gate is one number. Its lowest bit says that the switch wants the card's packets, and the others count the packets
// that were diverted and that the switch has not read yet. Packets pass only while it is zero. So the switch opens a
// gate by exchanging 1 for 0, and no packet can overtake a diverted one. A Sluice is such a gate for a
// card on a site's bridge, which has nothing else of this package.
//
// # Who can send
//
// VXLAN authenticates nothing. A guard at the node's interface stamps the packets that come from a privileged port with
// their source address. The VXLAN device takes a frame only if it has the stamp of the node that holds the sender's
// card. Packets of local users, or from other interfaces, have no stamp. Without the guard, nothing arrives.
package kernelnet
