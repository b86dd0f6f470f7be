// Package fabric is the Ethernet switch of a node. It carries every frame between
// the guests of a cluster. From the moment a guest's QEMU sends a frame until the
// receiver's QEMU reads it, the frame is in the memory of this package or in a
// socket that this package can read. A cluster can therefore be cut at one
// consistent instant without losing, duplicating or reordering frames of any
// protocol. The fabric does not stop guests, does not store the frames it records,
// and knows nothing of rounds. It passes no frame from one cluster to another.
//
// # Parts
//
//	            node A                                  node B
//	guest ══ Port ─┐                              ┌─ Port ══ guest
//	               ├─ network ─ link ──TCP──▶ ────┤
//	guest ══ Port ─┘          ◀──TCP── link ──────┘
//
// A Port is a guest NIC (package port). A network is one Ethernet domain of one cluster. It
// knows the addresses of the guests' NICs, learns other addresses, and floods frames for
// unknown ones. A link carries one cluster's frames from this node to one peer (package link).
// An uplink joins a network to a device of the node, on one node of the cluster. A gateway is
// an uplink that each node has for its own guests (gateway.go). Package frame
// defines frames and their queues. framelist.go shows the format of stored frames.
//
// # Invariants
//
//	F1  Frames from one NIC to another arrive in the order in which they were sent.
//	    They pass one reader, one queue or one link with one receiver, and one
//	    writer at a time.
//	F2  Each frame arrives at most once, and exactly once unless a counter in
//	    Drops or ClusterStats gives the reason. A connection reset loses nothing:
//	    link records are numbered, kept until acknowledged, and sent again. If the
//	    fabric of the peer was replaced, records that were already sent are not sent
//	    again, because its predecessor may have delivered them.
//	F3  Nothing enters a gated port's socket.
//	F4  While a cut is open, a guest receives no frame that was sent after the
//	    sender's point on the cut until it has passed its own. If its node lost
//	    patience and delivered such a frame, or had not begun the cut, Recolour
//	    refuses the cut (ErrOrphan).
//	F5  All queues are bounded. A full queue holds up those who send to it: guests of
//	    this node directly, and guests of other nodes by a hold, which affects only
//	    their frames for this queue and not the shared link. Nobody waits for a guest
//	    that takes nothing for StallTime while its port is open and its queue full.
//	    Flooded frames have a share of each queue for themselves and do not wait for a
//	    slow guest either: one that takes less than half of QueueBytes in StallTime.
//	    Frames from outside the cluster never wait.
//	F6  Frames of an earlier incarnation of a cluster are refused: both ends of a link
//	    must agree on the epoch in which the incarnation began, and no frame is older.
//	F7  With outside.Hold, a frame leaves the cluster only when a checkpoint is durable
//	    whose cut its sender passed after sending it. Held frames are lost when the
//	    cluster's incarnation or the fabric ends, as on any network.
//	F8  A frame for a NIC of the specification goes to that NIC, whatever source
//	    addresses other stations claim. The number of addresses learnt from each
//	    station is bounded (stations.go).
//
// F2 does not cover the loss of a fabric. Its queues are lost with it, and so are the
// frames that its peers have sent and it has not acknowledged. The peers keep the frames
// that they have not sent, and hold up their guests when that queue is full, until the
// cluster is restarted or the node is no longer a peer. All invariants hold across an
// orderly handover to another fabric (Freeze, Resume).
//
// # Taking a cut
//
// Each node, for the epoch E of the round:
//
//	BeginCut(E, members, patience)
//	for each guest, independently of the others:
//	    port.Gate, port.Drain   each NIC, while the guest runs
//	    (stop the guest)
//	    port.Reclaim            each NIC whose Drain failed
//	    Recolour(E, guest)      sets the guest's point on the cut
//	    (resume the guest)
//	    port.Ungate             each NIC
//	SendMarkers(E)              when all guests of the node have their points
//	WaitMarkers(E)
//	ChannelState(E)
//	EndCut(E)
//
// To abandon the cut at any step, resume the guests and call Ungate and EndCut.
//
// Every frame carries its sender's colour: the epoch of the last cut that the sender has
// passed. Package protocol/cut decides how the receiver's port treats it:
//
//	                receiver before its point       receiver after its point
//	older frame     delivered                       delivered and recorded
//	newer frame     waits; older ones overtake it   delivered
//
// No frame that was sent after its sender's point gets into a receiver's image, and every
// frame that was sent before that point and received after the receiver's is recorded. A
// node sends its markers once its guests can send no more older frames. Links are FIFO,
// so the marker follows all of them, and the record is complete when every member's marker
// has arrived. No guest waits for another; only early frames wait.
//
// A barrier cut makes the same calls but resumes no guest before WaitMarkers returns, so no
// frame is ever early. It is for guests that also exchange frames outside the fabric.
//
// Newer frames that wait are kept apart from the port's queue. The queue itself may mix
// frames of both colours from different senders. F1 concerns the frames of one sender,
// which stay in order when the older ones are taken out.
//
// # Draining
//
// A frame in the guest's socket is in no image, so the socket must be empty before the
// guest is stopped. That is not enough. QEMU reads one datagram at a time. If the guest's
// receive ring has no room, QEMU keeps the datagram, reads no more until it has placed it,
// and discards it when the guest is stopped. Drain therefore sends one more frame, a
// sentinel, and waits until QEMU has read it. QEMU reads it only when it holds nothing else,
// so every earlier frame is then in the guest's memory. It does no harm if the sentinel
// itself is discarded or reaches the guest: no NIC has its destination address, so the
// device model filters it out, and nothing listens for its EtherType.
//
// A guest that has no driver or is too slow does not take its frames in time, and Drain
// returns ErrUndrained. The guest can still be stopped: Reclaim reads the unread frames
// through the fabric's own descriptor of the guest's end and puts them back at the front of
// the queue. Two frames of such a NIC are missing from the image. The one that QEMU held at
// the stop is lost. One more, which QEMU reads while stopped, is delivered on resume.
//
// In the other direction, too, no frame may wait inside QEMU, since a stop would purge it.
// From Drain to Recolour, the guest's end of the socket therefore blocks, so that QEMU waits for
// room (port/stopping.go). That needs no privilege. All queues then take as much as gated ports
// do, and links do so from BeginCut on, so the wait is short. Recolour waits until the frames that
// are still in the socket when the guest is stopped have been switched. QEMU gives up a write
// after a second. If that may have happened, Recolour refuses the cut (ErrOverrun).
//
// # Injected faults
//
// BeginFault gives a cluster a rule of package impair, which breaks F1 or F2 on purpose. Rules act
// at the receiver's port, after the link and before the queue, and only on frames between guests.
// A frame that a rule keeps is in flight: a cut records it like a queued one, and does not wait for
// it. Such frames hold up no sender. If there are too many, further ones are dropped.
//
// # Networks in the kernel
//
// With the transport kernel, a port has taps instead of a socket pair (kernel.go, package
// internal/kernelnet). Frames between the NICs of the specification then bypass the fabric, except
// while their receiver is gated or a fault lasts. They have no colour, so the cut must be a barrier,
// with AwaitFlush before ChannelState (flush.go). For these frames, F1 holds within a flow, and a
// full queue drops them instead of holding up their sender. Port.Refill is an exception to F3.
//
// # Buffers
//
// Each reader of a port, a link or an uplink has a buffer of its own, and lends its frames to
// the switch for one call. A frame that goes straight into a guest's socket needs no copy.
// Whatever keeps a frame makes its own copy: a port's queue, a link, a cut's record, a fault, a
// trace and an uplink that holds it. Queues and links reuse the memory of theirs (package
// internal/buffer). All memory is poisoned before it is reused.
//
// # Restart
//
// Call CreateCluster with an epoch above all earlier ones, Attach with Gated, Inject with
// the recorded frames, and Ungate when the guest runs.
//
// # Concurrency
//
// Lock order (outermost first):
//
//	Fabric.mu
//	  cluster.mu
//	    network.mu
//	    kernelSide.mu
//	    uplink.mu
//	    link.Sender.mu
//	    Port.mu
//	      link.Receiver.mu
//	      impair.Table.mu
//
// No lock is held across an operation that can block. The exception is Gate, which waits on
// the condition variable of Port.mu until the writer has finished.
package fabric
