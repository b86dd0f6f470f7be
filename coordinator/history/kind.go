package history

import "slices"

// The kinds of operations.
const (
	Create           = "create"
	Delete           = "delete"
	Start            = "start"
	Stop             = "stop"
	Checkpoint       = "checkpoint"
	Restart          = "restart"
	Recovery         = "recovery" // a restart without a command
	Policy           = "policy"
	Verify           = "verify" // of one checkpoint
	Scrub            = "scrub"  // the regular verification of the repository
	DeleteCheckpoint = "delete-checkpoint"
	Retention        = "retention" // the automatic deletion of old checkpoints
	Cordon           = "cordon"
	Uncordon         = "uncordon"
	Drain            = "drain"
	Forget           = "forget"
	Inject           = "inject"
	DrainCheckpoint  = "drain-checkpoint"
	Revoke           = "revoke" // of certificates
)

var operationKinds = []string{
	Create, Delete, Start, Stop, Checkpoint, Restart, Recovery, Policy, Verify, Scrub, DeleteCheckpoint, Retention,
	Cordon, Uncordon, Drain, Forget, Inject, DrainCheckpoint, Revoke,
}

// The entry for the end of an operation has the operation's kind, followed by one of these.
const (
	Done   = "-done"
	Failed = "-failed" // or cancelled
)

// The kinds of other entries.
const (
	LeaderElected     = "leader-elected"
	NodeLost          = "node-lost"
	NodeBack          = "node-back"
	GuestExited       = "guest-exited"
	GuestPanicked     = "guest-panicked"
	GuestHung         = "guest-hung"
	GuestReset        = "guest-reset"
	GuestWaiting      = "guest-waiting" // for lazy memory that does not arrive, or for a base image
	GuestPoweredOff   = "guest-powered-off"
	FaultEnded        = "fault-ended" // one that was injected
	Fenced            = "fenced"
	Damage            = "damage"
	PurgeNear         = "purge-near" // the site may soon purge files that checkpoints need
	CheckpointMissed  = "checkpoint-missed"
	CheckpointDropped = "checkpoint-dropped" // a transient one, whose work no newer one has
	RecoveryNeeded    = "recovery-needed"    // an operator has to decide
	Unprotected       = "unprotected"        // transient checkpoints cannot be taken
	Protected         = "protected"          // they can be taken again
	CrashLoop         = "crash-loop"
	RecoveryAbandoned = "recovery-abandoned" // for another reason than a crash loop
)

// Kinds returns the kinds of all entries, sorted.
func Kinds() []string {
	kinds := []string{
		LeaderElected, NodeLost, NodeBack, GuestExited, GuestPanicked, GuestHung, GuestPoweredOff, Fenced, Damage,
		GuestReset, GuestWaiting, PurgeNear, CheckpointMissed, RecoveryNeeded, CrashLoop, RecoveryAbandoned, FaultEnded,
		Unprotected, Protected, CheckpointDropped,
	}
	for _, k := range operationKinds {
		kinds = append(kinds, k+Done, k+Failed)
	}
	slices.Sort(kinds)
	return kinds
}
