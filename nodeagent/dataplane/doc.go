// Package dataplane runs a node's fabric in a process of its own, so that the guests keep their
// network while the agent is killed, upgraded or restarted.
//
// # When the data plane is upgraded
//
// Before an agent begins its session, it names its binary to the data plane. If the data plane runs another
// file, it hands over, whichever version of the protocol the two speak:
//
//  1. It ends all calls and the open cut, as if its agent had died.
//  2. It stops reading from cards, uplinks and links, and queues the frames that it has already read, even in
//     full queues. Then it stops writing. Each frame is now in a queue, in a socket or device, or
//     unacknowledged at a peer.
//  3. It writes its state to a file in memory: queued, injected and held frames, colours, gates, markers,
//     addresses, counters, injected faults, and the links' sequence numbers and unacknowledged records. The
//     state has a version and a checksum, and takes at most 2 GiB. If the binary does not know faults, they end
//     first.
//  4. It executes the binary. The successor inherits the file, the cards, the uplinks and both listeners.
//  5. The successor restores each cluster before it reads a frame for it. It keeps the fabric's incarnation,
//     so its peers see only a connection reset.
//
// No frame of a guest is lost, duplicated, reordered or released early. Frames from outside wait in the
// uplink's device, which drops them if its queue overflows.
//
//   - If the agent dies after its request, the handover completes without it.
//   - The data plane refuses if its build has no handover or another version of the state, if its settings
//     differ, or if it holds more than 1 GiB of frames. It then continues unchanged, as it does if it cannot
//     write the state or execute the binary. If its settings or protocol differ, the agent replaces it as if
//     it had died.
//   - The agent also replaces a process that dies, cannot freeze or restore its state, or does not answer
//     within ten seconds, plus ten for each 64 MiB of frames. The state ends with the process, so no frame
//     arrives twice.
//
// # When the agent or the data plane fails
//
// The agent dies. The data plane outlives the agent. Frames, gates, colours, links and recorded frames stay
// as they are. Only the cut that the agent had open ends: the gates that were closed for it open, and its
// round fails. Gates that wait for release-guests stay closed. If an agent does not open a gate within the
// pause budget plus two seconds, the gate opens by itself, and the round fails. While a final round keeps a
// guest paused, the agent renews that time every second.
//
// The data plane dies. The frames in its memory are lost: those in the queues of cards, 4 MiB for each link
// and direction, and those that an uplink holds. Frames in the sockets to QEMU survive, because QEMU holds
// both ends of each pair, and the agent hands duplicates to a new data plane (pidfd_getfd(2)). No frame
// arrives twice: a peer discards its unacknowledged records, because they may have been delivered. Injected
// faults on the wire end, and the frames that they keep are lost.
//
// With the transport kernel, frames between cards go on without a data plane, unless their receiver was gated.
// All other frames of such cards are lost until a new process has joined them.
//
// The new process gives the node's guests the epoch of the last round that its member has journaled. No guest
// can have a newer colour, so an uplink does not release their frames too early (I17 of PROTOCOL.md). The new
// process also refuses to begin a cut of that epoch. The recorded frames of a restart are kept in a file
// beside the guest until its release, and are injected again.
//
// The data plane does not answer. It was stopped, or it hangs. The agent waits ten seconds for an answer, but
// while guests are stopped no longer than the pause budget. Then the round fails, and the guests run again,
// without a network. Until the data plane answers again, all further calls fail at once. Otherwise every
// operation, heartbeat or exit of the agent would wait once for each guest. The agent does not end the
// process, because the frames in it would be lost. The error names the process and says how to continue or
// end it.
package dataplane
