package store

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Limits of what is stored. Together they keep the largest transaction, which begins an
// operation and replaces the specification, below the 1.5 MiB that etcd allows for one request.
const (
	MaxSpecBytes   = 1 << 20
	MaxPhaseBytes  = 256 << 10
	MaxNodeBytes   = 1 << 20
	MaxReasonBytes = 4 << 10
	MaxAssignments = 1024
	MaxEntryBytes  = 4 << 10
)

// ClipReason shortens a reason to MaxReasonBytes, so that a record with it can be stored.
func ClipReason(reason string) string { return text.Clip(reason, MaxReasonBytes) }

// MaxEntries is how many entries of each class the history keeps.
const MaxEntries = 5000

// minTTL is the shortest lease that every store can measure: leases of etcd last whole
// seconds.
const minTTL = time.Second

// nameForm matches the names that may be part of a key.
var nameForm = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$`)

// CheckName returns an error (class invalid) unless name can be the name of a cluster,
// node, guest or operation. The error calls it what.
func CheckName(what, name string) error {
	if !nameForm.MatchString(name) {
		return invalid("%s %q: want 1 to 63 letters, digits, dots, dashes or underscores, a letter or digit at both ends", what, name)
	}
	return nil
}

func invalid(format string, args ...any) error {
	return fault.Wrap(fault.Invalid, invalidError(fmt.Sprintf(format, args...)), "")
}

// invalidError is an ErrInvalid whose text says what is wrong.
type invalidError string

func (e invalidError) Error() string { return string(e) }

// Unwrap returns ErrInvalid.
func (invalidError) Unwrap() error { return ErrInvalid }

// Validate reports the first reason why the cluster cannot be stored. Implementations of
// Store call it before every write.
func (c *Cluster) Validate() error {
	if err := CheckName("cluster", c.Name); err != nil {
		return err
	}
	if _, known := api.ClusterState_name[int32(c.State)]; !known || c.State == api.ClusterState_CLUSTER_STATE_UNSPECIFIED {
		return invalid("cluster %s: unknown state %v", c.Name, c.State)
	}
	switch {
	case len(c.Spec) > MaxSpecBytes:
		return tooLarge("specification of cluster "+c.Name, len(c.Spec), MaxSpecBytes)
	case len(c.Reason) > MaxReasonBytes:
		return tooLarge("reason of cluster "+c.Name, len(c.Reason), MaxReasonBytes)
	case len(c.Checkpoints.Reason) > MaxReasonBytes:
		return tooLarge("reason for a missing checkpoint of cluster "+c.Name, len(c.Checkpoints.Reason), MaxReasonBytes)
	case len(c.Recovery.Failure)+len(c.Recovery.Reason) > 2*MaxReasonBytes:
		return tooLarge("failure of cluster "+c.Name, len(c.Recovery.Failure)+len(c.Recovery.Reason), 2*MaxReasonBytes)
	case len(c.Assignments) > MaxAssignments:
		return invalid("cluster %s: %d assignments, at most %d", c.Name, len(c.Assignments), MaxAssignments)
	}
	for guest, node := range c.Assignments {
		if err := CheckName("guest", guest); err != nil {
			return err
		}
		if err := CheckName("node", node); err != nil {
			return err
		}
	}
	return nil
}

// Validate reports the first reason why the operation cannot be stored.
func (o *Operation) Validate() error {
	if err := CheckName("cluster", o.Cluster); err != nil {
		return err
	}
	if err := CheckName("operation", o.ID); err != nil {
		return err
	}
	switch o.Kind {
	case Start, Stop, Restart, Checkpoint:
	default:
		return invalid("operation %s: unknown kind %q", o.ID, o.Kind)
	}
	return CheckPhase(o.ID, o.Phase)
}

// maxEpoch leaves room for more increments than can ever happen.
const maxEpoch = 1 << 62

// CheckEpoch refuses an epoch so large that later epochs would overflow.
func CheckEpoch(cluster string, epoch uint64) error {
	if epoch > maxEpoch {
		return invalid("epoch %d of cluster %s is too large", epoch, cluster)
	}
	return nil
}

// CheckPhase refuses a phase record that is too large.
func CheckPhase(id string, phase []byte) error {
	if len(phase) > MaxPhaseBytes {
		return tooLarge("phase of operation "+id, len(phase), MaxPhaseBytes)
	}
	return nil
}

// CheckAside refuses to set an operation aside without an epoch, by which it is found
// again.
func CheckAside(op Operation) error {
	if op.Epoch == 0 {
		return invalid("set %s of cluster %s aside: it has no epoch", op.Kind, op.Cluster)
	}
	return nil
}

// CompareAside orders operations that were set aside by cluster and epoch.
func CompareAside(a, b Operation) int {
	return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Epoch, b.Epoch))
}

// CheckNode returns an error unless the node's description can be stored under a lease of
// ttl.
func CheckNode(info *api.NodeInfo, ttl time.Duration) error {
	if err := CheckName("node", info.GetName()); err != nil {
		return err
	}
	if ttl < minTTL {
		return invalid("node %s: lease of %s, want at least %s", info.GetName(), ttl, minTTL)
	}
	if n := proto.Size(info); n > MaxNodeBytes {
		return tooLarge("description of node "+info.GetName(), n, MaxNodeBytes)
	}
	return nil
}

// CheckEntry returns an error unless an entry can be stored in the history.
func CheckEntry(e *api.HistoryEntry) error {
	if e.GetNumber() == 0 {
		return invalid("entry %s of the history has no number", e.GetKind())
	}
	if n := proto.Size(e); n > MaxEntryBytes {
		return tooLarge("entry of the history", n, MaxEntryBytes)
	}
	return nil
}

// NewestEntries sorts entries by their numbers, and returns the last so many, or all if last is 0.
func NewestEntries(all []*api.HistoryEntry, last int) []*api.HistoryEntry {
	slices.SortFunc(all, func(a, b *api.HistoryEntry) int { return cmp.Compare(a.GetNumber(), b.GetNumber()) })
	if last > 0 && len(all) > last {
		return all[len(all)-last:]
	}
	return all
}

func tooLarge(what string, got, limit int) error {
	return invalid("%s of %d bytes, at most %d", what, got, limit)
}

// Fenced returns the error for a write by a deposed leader.
func Fenced(f Fence) error {
	return fault.Wrap(fault.Stale, ErrFenced, "fence %d of store %x", f.Token, f.Store)
}

// Busy returns the error for a cluster on which another operation is running.
func Busy(running Operation) error {
	return fault.Wrap(fault.Busy, ErrBusy, "cluster %s: %s since %s", running.Cluster, running.Kind, running.Started.UTC().Format(time.RFC3339))
}

// Missing says which object does not exist. It wraps ErrNotFound.
type Missing struct{ What, Name string }

func (m *Missing) Error() string { return fmt.Sprintf("%s %s: %s", m.What, m.Name, ErrNotFound) }

// Unwrap returns ErrNotFound.
func (m *Missing) Unwrap() error { return ErrNotFound }

// NotFound returns the error for an object that does not exist. Use errors.As to find the
// Missing in it.
func NotFound(what, name string) error {
	return fault.Wrap(fault.NotFound, &Missing{what, name}, "")
}

// Exists returns the error for an object that exists already.
func Exists(what, name string) error {
	return fault.Wrap(fault.Exists, ErrExists, "%s %s", what, name)
}

// Corrupt returns the error for a record that cannot be read.
func Corrupt(key string, cause error) error {
	return fault.Wrap(fault.Corrupt, fmt.Errorf("%w: %w", ErrCorrupt, cause), "read %s", key)
}
