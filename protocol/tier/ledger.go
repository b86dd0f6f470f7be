// Package tier holds the rules for transient checkpoints, without clocks or I/O. TIERS.md explains them.
//
// The coordinator keeps a Ledger for each cluster, and chooses Partners. Each node keeps a Shelf.
package tier

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"
)

// MaxKept is how many transient checkpoints of a cluster are kept. The newest may already contain a crash.
const MaxKept = 3

// Checkpoint describes a transient checkpoint that was committed. Its contents are on the nodes.
type Checkpoint struct {
	Epoch uint64 `json:"epoch"`
	Base  uint64 `json:"base"`  // the stable checkpoint on which it builds
	Parts int    `json:"parts"` // one for each member of its round

	Begun       time.Time     `json:"begun"`
	Resumed     time.Duration `json:"resumed_ns"`    // since Begun
	Replicated  time.Duration `json:"replicated_ns"` // likewise
	RawBytes    uint64        `json:"raw_bytes"`
	StoredBytes uint64        `json:"stored_bytes"` // added to the tiers, without the second copy
	TierBytes   uint64        `json:"tier_bytes"`   // that it needs there, likewise

	Label      string `json:"label,omitempty"`
	Request    string `json:"request,omitempty"`
	Barrier    bool   `json:"barrier,omitempty"`
	NoChannels bool   `json:"no_channels,omitempty"`
}

// Ledger says which transient checkpoints of a cluster exist. It is part of the cluster's record, so each change is one
// fenced transaction. Its methods return a changed copy, and all of them may be repeated.
type Ledger struct {
	// Base is the stable checkpoint of this incarnation on which the next transient one must build; 0: there is none.
	Base uint64 `json:"base,omitempty"`
	// Closed is the highest epoch that can no longer be committed.
	Closed   uint64       `json:"closed,omitempty"`
	Kept     []Checkpoint `json:"kept,omitempty"`    // the oldest first
	Draining Checkpoint   `json:"draining,omitzero"` // need not be among Kept any more
	// Dropped are the checkpoints that were given up, until the history has said so.
	Dropped []Drop `json:"dropped,omitempty"`
	// Lost is the newest checkpoint that was given up since the guests were last started or restarted.
	Lost Loss `json:"lost,omitzero"`
}

// Reasons why a commit is refused.
var (
	ErrClosed   = errors.New("the round was aborted or overtaken")
	ErrRebased  = errors.New("the stable checkpoint on which the round builds has been superseded") // and may be deleted
	ErrDraining = errors.New("it has a label, and cannot be drained while another checkpoint is")
)

// Commit adds a checkpoint whose parts are all on two nodes. Somebody wants to return to one with a label, so its
// drain begins before newer ones can replace it.
func (l Ledger) Commit(c Checkpoint) (Ledger, error) {
	if _, known := l.Find(c.Epoch); known {
		return l, nil
	}
	switch {
	case c.Epoch <= l.Closed:
		return l, ErrClosed
	case c.Base != l.Base:
		return l, ErrRebased
	case c.Label != "" && l.Draining.Epoch != 0:
		return l, ErrDraining
	case c.Label != "":
		l.Draining = c
	}
	l.Closed, l.Kept = c.Epoch, append(slices.Clone(l.Kept), c)
	l.Kept = l.Kept[max(len(l.Kept)-MaxKept, 0):]
	return l, nil
}

// Abort bars the commit of a round, unless that has been made.
func (l Ledger) Abort(epoch uint64) (_ Ledger, committed bool) {
	_, committed = l.Find(epoch)
	l.Closed = max(l.Closed, epoch)
	return l, committed
}

// Direct notes a checkpoint that a round has committed in the repository. It supersedes all transient ones.
func (l Ledger) Direct(epoch uint64) Ledger {
	l = l.without(func(c Checkpoint) bool { return c.Epoch < epoch })
	l.Base, l.Closed = max(l.Base, epoch), max(l.Closed, epoch)
	return l
}

// Restarted notes an incarnation that has begun in epoch since, from the checkpoint origin (0: none). It keeps only the
// checkpoints that lead to it.
func (l Ledger) Restarted(since, origin uint64) Ledger {
	why := "the guests were started afresh"
	if origin != 0 {
		why = fmt.Sprintf("the cluster was restarted from the older checkpoint %d", origin)
	}
	l = l.drop(why, func(c Checkpoint) bool { return c.Epoch > origin })
	if origin == l.Draining.Epoch { // it must outlast a drain that fails
		l.Kept = l.All()
	}
	if _, transient := l.Find(origin); !transient { // it supersedes the older ones
		l.Kept = nil
	}
	l.Base, l.Closed, l.Lost = 0, max(l.Closed, since), Loss{}
	return l
}

// BeginDrain chooses the newest checkpoint for a drain, unless one is being drained.
func (l Ledger) BeginDrain() Ledger {
	if l.Draining.Epoch == 0 {
		l.Draining, _ = l.Newest()
	}
	return l
}

// Recovered follows Restarted after a failure. The origin may contain its cause, and the next direct checkpoint
// supersedes all that are kept. So the one before the origin is drained, unless another drain has begun.
func (l Ledger) Recovered() Ledger {
	if n := len(l.Kept); n > 1 && l.Draining.Epoch == 0 {
		l.Draining = l.Kept[n-2]
	}
	return l
}

// Drained notes that a drain has committed a checkpoint in the repository.
func (l Ledger) Drained(epoch uint64) Ledger {
	if l.Draining.Epoch != epoch { // a restart has left it behind
		return l
	}
	if l.Base != 0 { // otherwise no node has images that build on it
		l.Base = max(l.Base, epoch)
	}
	return l.EndDrain(epoch).without(func(c Checkpoint) bool { return c.Epoch <= epoch })
}

// EndDrain notes that a checkpoint is no longer being drained.
func (l Ledger) EndDrain(epoch uint64) Ledger {
	if l.Draining.Epoch == epoch {
		l.Draining = Checkpoint{}
	}
	return l
}

// Damaged removes a checkpoint that is damaged or gone. Later ones may be, too, so the next must be a direct one.
func (l Ledger) Damaged(epoch uint64) Ledger {
	if epoch > l.Base {
		l.Base = 0
	}
	return l.drop("its drain has found it damaged or gone", func(c Checkpoint) bool { return c.Epoch == epoch })
}

func (l Ledger) without(gone func(Checkpoint) bool) Ledger {
	if l.Kept = slices.DeleteFunc(slices.Clone(l.Kept), gone); len(l.Kept) == 0 {
		l.Kept = nil
	}
	return l
}

// Newest returns the newest checkpoint.
func (l Ledger) Newest() (_ Checkpoint, ok bool) {
	if len(l.Kept) == 0 {
		return Checkpoint{}, false
	}
	return l.Kept[len(l.Kept)-1], true
}

// Find returns the kept checkpoint of an epoch.
func (l Ledger) Find(epoch uint64) (_ Checkpoint, ok bool) {
	i := slices.IndexFunc(l.Kept, func(c Checkpoint) bool { return c.Epoch == epoch })
	if i < 0 {
		return Checkpoint{}, false
	}
	return l.Kept[i], true
}

// All returns the checkpoints from which a cluster can be restarted, the oldest first.
func (l Ledger) All() []Checkpoint {
	if _, kept := l.Find(l.Draining.Epoch); kept || l.Draining.Epoch == 0 {
		return l.Kept
	}
	return append([]Checkpoint{l.Draining}, l.Kept...)
}

// Needs reports whether a stable checkpoint must stay for the transient ones that exist.
func (l Ledger) Needs(stable uint64) bool {
	return slices.ContainsFunc(l.All(), func(c Checkpoint) bool { return stable >= c.Base })
}

// Retains reports whether this or a later Ledger may need a stable checkpoint. It serves those who delete without
// Deleting. Base need not be the newest one: the answer to a direct round's commit may have been lost.
func (l Ledger) Retains(stable uint64) bool {
	return l.Needs(stable) || l.Base != 0 && stable >= l.Base
}

// Bases returns the stable checkpoints that the repository must mark, in ascending order. Without transient
// checkpoints there are none, because every prune keeps the newest one.
func (l Ledger) Bases() (epochs []uint64) {
	for _, c := range l.All() {
		epochs = append(epochs, c.Base, cmp.Or(l.Base, c.Base))
	}
	slices.Sort(epochs)
	return slices.Compact(epochs)
}

// Deleting notes that a stable checkpoint which is not needed is about to be deleted.
func (l Ledger) Deleting(stable uint64) Ledger {
	if l.Base == stable {
		l.Base = 0
	}
	return l
}

// Keep returns what the nodes must keep. That includes all that any later Ledger needs of the epochs so far, so it
// does no harm if it arrives late.
func (l Ledger) Keep() Keep {
	k := Keep{From: l.Closed + 1, Draining: l.Draining.Epoch}
	if len(l.Kept) > 0 {
		k.From = l.Kept[0].Epoch
	}
	return k
}

// Keep says which parts of a cluster a node must keep.
type Keep struct {
	From     uint64 // those of this epoch and later ones
	Draining uint64 // and those of this epoch
}

// Has reports whether the parts of an epoch must be kept.
func (k Keep) Has(epoch uint64) bool { return epoch >= k.From || epoch == k.Draining }
