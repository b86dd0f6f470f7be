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
//     and drops the waiting actions of its round. ResumeGuests is carried out
//     beside a StartPersist in progress. The driver must not wait for the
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
//
// # The phases of a Lead
//
//	         Begin            all done        all done             all done
//	(idle) ---------> PREPARE --------> CUT --------> PERSIST ---------------> COMMIT
//	                     |               |               |                     | | |
//	                     +---------------+---------------+  refused, nothing   | | | no answer
//	                     | a member failed, the budget      written            | | | for a budget
//	                     | ended, or the operator <----------------------------+ | v
//	                     | cancelled: abort stored                               | ABORT <--- RecoverLead, in doubt
//	RecoverLead -------> v                                                       v  |  |
//	before COMMIT      FINISH <------- the repository says committed or aborted -+--+  | no answer for a budget:
//	                     |                                                             | outcome unknown
//	                     | every member told, or the budget ended                      |
//	                     v                                                             v
//	                   OVER: the round is forgotten if its outcome record is known to exist, else set aside
//
//	From every phase: Fenced ----> OVER, and the Lead does nothing more.
//
// The diagram does not show these rules:
//
//   - If a request for the outcome record fails before the record has its name, it has written nothing. If all
//     requests ended that way, the round is not in doubt, and the stored abort decides.
//   - A round is set aside by one etcd transaction, which removes it from the cluster's operation. If its abort was
//     decided in etcd, settling it creates the outcome record, which frees the data that the round has stored. If
//     it is in doubt, the repository's answer is the outcome, and the leader tells the members once.
//   - Before a new checkpoint, the coordinator settles the rounds of that cluster that are set aside. A repository
//     that cannot record their outcome cannot take a checkpoint either, so the checkpoint fails before it touches
//     any guest.
//   - While a member waits for its turn to persist, the coordinator repeats Cut. This tells the member that the
//     round continues, and its answer shows whether it still takes part.
//   - Cancel aborts the round in PREPARE, CUT and PERSIST. In COMMIT and ABORT it limits the wait for the
//     repository to the finish budget.
//
// # The phases of a Member
//
//	              Prepare             prepared             Cut               every guest cut
//	(any other) ---------> preparing ---------> prepared ------> cutting -----------------------> closing
//	    ^                     |                    |                |                                |
//	    |                     |                    |                |          state saved, and a    |
//	    |                     |                    |                |          marker from everyone  v
//	    |                     |                    |                |                              closed
//	    |                     | failure,           | failure,       | failure, cut budget,           |
//	    |                     | Finish(aborted)    | silence,       | Finish(aborted), newer round   | guests run
//	    |                     |                    | Finish(ab.)    |    also from closing, closed   v
//	    |                     v                    v                v                             resumed
//	    |                   failed <------------ failed <------- failing                             |
//	    |                     |        guests run                   ^                                | Persist
//	    |                     |                                     | RecoverMember, from all        v
//	    |     Finish(aborted) |                                       but idle, persisted,      persisting
//	    |                     v                                       finished                       |
//	    +----------------- finished <---------------------------- persisted <------------------------+
//	                                  Finish(committed|aborted)               image durable
//
// The cut budget of a member is the pause budget. In a coloured cut, the skew budget is added. In phase closing,
// every guest has passed its point, and the member waits for the saved state and for the markers that close its
// channels. In a barrier cut the guests are still stopped, in a coloured cut they run again. Failures in resumed
// and persisting also lead to failed. A member that has failed answers Prepare, Cut and Persist of the round with
// failed, so the round can only abort.
//
// If the agent restarts between preparing and persisted, it gives up the round and lets its guests run. If the
// journal cannot be written, the member does nothing that depends on it, sends no answer, and tries again at each
// tick.
//
// When a newer round arrives, the older one has an outcome or is set aside. A member that has not persisted gives
// up the older round. A member that has persisted but has not heard the outcome frees its memory and leaves the
// repository alone (ForgetImage). Its next image does not build on an earlier one.
//
// # Final rounds (I19)
//
// With Options.Stay, the guests stay stopped after a barrier cut, also beyond Finish(committed). That is a lease. The
// coordinator renews it with Prolong, and ends it with Wake. It also ends with its time, with an abort or a failure, with
// a newer round and with the agent. Before the driver ends guests, it calls GiveUpGuests, so that they do not run once
// more.
//
// If one member has resumed its guests (HasResumed), the round can no longer be final. The coordinator then calls RunOn
// on all. That ends their stay, but not the round: they store their images while the guests run.
//
// The member writes its journal while the guests stay. If that hangs, it cannot resume them. So the driver renews the
// deadline of its watchdog from the goroutine that calls Tick.
//
// # Budgets
//
// The Lead waits for the outcome record for the decide budget, and then asks for an abort. After another such
// budget, the outcome is unknown and the round is set aside. It waits for acknowledgements of Finish for the finish
// budget. A member that missed the outcome leaves the round when the next one begins.
//
// A member waits for its cut and the markers for its cut budget, and for the next call for the silence budget. A
// round that is set aside and a member that has persisted wait without a limit.
//
// Each phase counts its budget from its own beginning, and prepare from the last progress of a member. The Lead's
// cut budget must exceed that of the members. A member's silence budget must exceed the Lead's prepare and cut
// budgets, which a coordinator checks when it starts.
//
// # Disks that hang (I6)
//
// Before it closes a guest's gate, the member checks the guest's disks. Every disk that the guest writes to must answer
// a flush, and every virtio disk with pending requests must answer one of them, within half of the pause budget.
// Otherwise the member fails the round and does not stop the guest.
//
// The check misses a disk that begins to hang later, and a single request that hangs while the disk answers others. For
// adopted guests, it also misses requests to disks that are not virtio. After the stop, the member flushes the disks
// again, because QEMU does not report whether the flush of the stop failed.
//
// # Excluded memory (I18)
//
// The agent first makes new ranges durable, then puts them into effect, then answers the guest. The cut looks up the
// ranges after the guest has stopped. So it reads nothing that the guest wrote there after the answer. An earlier cut
// may still read the memory, but gets the contents at its own instant. Memory whose exclusion has changed counts as
// written. An image lists the registered ranges, and a restart begins with that list.
package round
