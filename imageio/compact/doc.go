// Package compact rewrites packs that hold little live data: it copies the live objects to a
// new pack and redirects readers to it. Manifests never change.
//
// A compaction may be killed at any step, and it may run beside everything else. Invariant
// R3 depends on the order of its steps; see FORMAT.md, "Compacting".
//
// # Why it is safe
//
// The steps C1 to C6 and S1 to S4 are those of FORMAT.md. TO is the new pack.
//
//   - Rounds. C1 and C2 are S2 and S3. If a round relies on a condemned pack, either it has claimed the pack
//     before and C2 sees that, or it renames the pack before C4, or it finds the pack missing and fails. A
//     moved pack never gets its final name again, so no round begins to rely on objects that were left behind
//     in it.
//   - Sweeps. If a needed pack has moved to another pack, that one is needed, too. A look reads the names of
//     moved packs last. Until C4, nothing shows that TO is needed, and a sweep may remove it. C4 and C5 are
//     in opposite order to S2 and S3. If C5 finds TO, it was not condemned before, so the second look of that
//     sweep comes after C4 and sees the move. If C5 does not find TO, the old pack keeps its bytes.
//   - Restarts may claim packs that have moved. The packs that they have moved to are then claimed, too, so
//     no compaction takes objects out of them.
//   - Killed after C4, a compaction leaves a moved pack with bytes. Any later sweep completes the move: if TO
//     exists, with C6; if not, by giving the old pack its final name back.
//   - Two compactions of one pack. The rename of C1 succeeds for only one of them. If a sweep takes over a
//     condemned pack, it changes the token, and C4 does not find the pack.
//   - TO before C4 names the round of one of the old packs in its header. That round has an outcome, so the
//     next sweep removes the new pack if the compaction was killed.
//   - Damage. Objects that cannot be verified are not copied: the old packs get their names back, and the
//     report names the damage. If a tree cannot be walked, nothing is compacted.
//
// # Memory
//
// A compaction needs memory for the names of packs, one bit per object, the nodes of all trees, and 11 to 22
// bytes for each needed object in one shard of the hash space. The walk is repeated for each shard. It
// compares only 64 bits of a hash, so it may keep an object too many.
package compact
