// Package pages owns what a node knows about the memory and disks of its guests, and decides how they leave and return.
//
// A Guest lives as long as the connection to its QEMU. It holds the Tracker of the memory, and a base for each object:
// the whole image that the object was equal to when its writes began to count. Always,
//
//	content = base + tracked writes
//
// Only three things replace a base: a restore, a rollback in place, and the commit of a round. A round works on a
// Draft, so one that aborts changes neither the bases nor what counts as written. Bases are dropped when their Tracker
// ends, and when an audit or a hash proves the equation wrong.
//
// # Ways out
//
//	what        way     when                                  otherwise            decided by
//	memory      Live    mode auto or live, and trackable      auto: Copied         PlanWay
//	            - hot   mode auto, a coloured cut, and room   plain Live           capture.Tracker.Study
//	            - lean  transient, within 2 s of a commit     plain Live           Chain.Begin
//	            Copied  mode stop                             stored in the pause  capture.Copier
//	disk        Live    mode auto or live, or no overlay      auto: Copied         PlanWay
//	            Copied  mode stop                             stored in the pause  capture.Copier
//	other file  Fixed   boot files, disks after a power-off
//
//	to          builds on                                     otherwise            decided by
//	repository  the base's leaves in stable packs             reads them again     planPut
//	tier        the last commit, on the newest stable one     refused: mismatch    Chain.Begin, planPut
//	ahead       nothing; a direct round compares its leaves   stored in vain       Trickle
//	drain       the stable checkpoint before; no guest takes part                  package tier
//
// # Ways in
//
//	way       when                                            if it fails          decided by
//	in place  a rollback; writes known, same machine          the next that fits   Guest.Know, Keepable
//	shared    a branch whose memory may be shared, and fits   lazy                 PlanLoad
//	lazy      --lazy, or 64 MiB of data                       eager, or --lazy: -  PlanLoad
//	eager     always possible                                 -                    PlanLoad
//
// PlanDepth says how much of an image is verified before the old guests end.
package pages
