// Package private gives a batch job a Fermata of its own, where none is installed. The process that leads an attempt
// runs the coordinator and its etcd (Site), and each anchor starts an agent (Node). They run as the job's user, and end
// with the attempt.
//
// Each key has a directory below jobs in the user's rootless.Home:
//
//	ledger/         which attempt has the job, and the record of its cluster; see package ledger
//	repository/     the checkpoints
//	attempt-TOKEN/  the authority of that attempt, and the ticket with which its anchors join it
//
// Invariants:
//
//  1. An attempt chooses its checkpoint only after it has aborted every round that an earlier one may have begun. That
//     one can begin no other, because it cannot write to the ledger.
//  2. No two attempts have the same authority. So the daemons of one cannot reach those of another, and the repository,
//     which has one owner, refuses the deletions of an earlier one.
//  3. Only the attempt that has the job can remove the repository, because it first moves that into its own directory,
//     which a successor removes before it looks at the repository.
package private
