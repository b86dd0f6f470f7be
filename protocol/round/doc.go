// Package round implements the checkpoint round as two state machines: Lead for
// the coordinator and Member for a node. They use no goroutines, clocks, sockets
// or disks, so the same inputs always give the same outputs. PROTOCOL.md, one
// directory up, describes the whole protocol, numbers its invariants, and explains
// why it is correct.
//
// # Driving a Lead
//
// One goroutine, the driver, owns the Lead. As long as there is work, it calls
// Ready and carries out the result in this order:
//
//  1. Store Persist, before anything else of this Ready. If another coordinator
//     leads now, call Fenced and do nothing else of this Ready, but Done is still
//     true if the Record says Recorded. After any other error, try again. A Record
//     of PhaseOver means that the stored record can be removed.
//  2. Start Decide and every Send at the same time, each on its own goroutine,
//     which passes the result back to the driver.
//     Decide asks the repository to create the outcome record of the epoch
//     exclusively: the first caller wins, and every caller learns the recorded
//     outcome. Report the result with exactly one call of Decided, DecideFailed
//     or DecideRefused. Run one Decide at a time, in the order given.
//     Report the result of a Send with exactly one call of Step, even if no
//     answer came. So give every call a deadline. The result is ResultDone,
//     ResultFailed (the member refused or failed) or ResultUnanswered (no answer,
//     or ErrBusy).
//  3. Report Events, and pass Done to the caller that asked for the round. Done
//     comes once, as soon as the outcome is final. Afterwards the Lead still
//     informs the members. If Fenced was called before Done came, the outcome is
//     unknown here.
//
// Then the driver waits for a result, a tick or a Cancel by the operator, until
// Over returns true. A timer drives Tick. The driver chooses the length of a tick,
// which is the unit of Budgets.
//
// A new coordinator that finds a stored Record passes it to RecoverLead, and
// drives that Lead to its end before it begins another round of the cluster.
//
// # Driving a Member
//
// One goroutine, the driver, owns the Member of a cluster. It passes each request
// to Step. If Step returns an error, the error is the answer. Otherwise the request
// stays open until Ready returns a Reply with the same Call and Round, which
// answers all open requests with this Call and Round. While HasReady returns true,
// the driver calls Ready and carries out the result in this order:
//
//  1. Make Journal durable, before anything else of this Ready. If that fails, do
//     nothing of this Ready and call JournalFailed.
//  2. Put Actions into the Queue of a worker, which carries them out one after the
//     other. Only Abandon takes effect at once: it cancels the action in progress
//     and drops the waiting actions of its round. The driver must not wait for the
//     worker, because Tick, which ends pauses, must never be delayed.
//  3. Send Replies.
//
// The result of an action is the event that its documentation names, or
// StepFailed. The worker passes it back to the driver. If an action other than
// ResumeGuests fails, the worker drops the later actions of the same Ready.
//
// The driver also calls StepFailed, at any time, if a link, a guest or the capture
// fails. After a restart of the agent, it passes the last Journal to RecoverMember
// before it serves requests.
//
// # Comparison with known protocols
//
//   - Chandy and Lamport start a snapshot at any process, let markers spread it, and let the processes run
//     on. Their markers separate before from after on each channel. Ours only say that no older frame
//     follows, and no guest waits for them. The coordinator starts the cut, so that all guests are cut at
//     nearly the same time.
//   - Mattern colours messages, so he does not need ordered channels. He counts messages to know when all
//     white ones have arrived. Our frames are coloured in the same way, but our links keep the order anyway,
//     so a marker replaces the counting. In his protocol, a white process that receives a red message turns
//     red. A virtual machine cannot be saved in the microsecond in which a frame arrives. So we make the
//     frame wait, for as long as the skew of the cut.
//   - Two-phase commit blocks a participant that has voted yes until it hears the outcome. Here a member that
//     has persisted holds nothing that a guest needs, so waiting costs nothing. The guests run again before
//     anybody asks for the vote. The decision belongs to the repository, not to the coordinator. The
//     repository records it exclusively, so any coordinator can find it out.
//   - Presumed abort is not enough. A successor cannot conclude from a missing commit record that the round
//     was aborted, because a slow write may still arrive. It may conclude that only from a stored phase
//     before COMMIT. If the round is in doubt, the successor creates the record of the abort, which makes the
//     commit impossible.
package round
