package life

import (
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// State is where a cluster is in its life.
type State string

// The states.
const (
	Stopped         State = "stopped"          // it has no guests, and nobody has asked for any
	Starting        State = "starting"         // a start or restart is in progress
	Running         State = "running"          // its guests were released; only the nodes know whether they still run
	Failed          State = "failed"           // the leader has noticed since that guests or nodes have failed
	Orphaned        State = "orphaned"         // its guests were released for an attempt of a job that has ended
	Down            State = "down"             // it should run, but a restart has ended its guests and then failed
	Stopping        State = "stopping"         // a stop is in progress
	Waiting         State = "waiting"          // a drain has saved and stopped it, and it is to go on
	Broken          State = "broken"           // it is to stay stopped, but a node has not confirmed the end of guests
	BetweenAttempts State = "between attempts" // it is stopped, and no attempt of its job has it
)

// The values of store.Cluster.State and Desired.
const (
	stopped  = api.ClusterState_CLUSTER_STATE_STOPPED
	starting = api.ClusterState_CLUSTER_STATE_STARTING
	running  = api.ClusterState_CLUSTER_STATE_RUNNING
	stopping = api.ClusterState_CLUSTER_STATE_STOPPING
	broken   = api.ClusterState_CLUSTER_STATE_BROKEN
)

// Of names the state of a record. An outline of the record is enough.
func Of(c store.Cluster) State {
	attemptEnded := c.Job.ID != "" && !c.Job.Runs()
	switch {
	case c.State == starting:
		return Starting
	case c.State == stopping:
		return Stopping
	case c.State == running && attemptEnded:
		return Orphaned
	case c.State == running && c.Recovery.Phase != store.Healthy:
		return Failed
	case c.State == running:
		return Running
	case c.Waits():
		return Waiting
	case c.ShouldRun():
		return Down
	case c.State == broken:
		return Broken
	case attemptEnded:
		return BetweenAttempts
	}
	return Stopped
}

// Up reports whether the guests of the present incarnation were released, and nothing has begun to end them.
func (s State) Up() bool { return s == Running || s == Failed || s == Orphaned }

// Changing reports whether an operation is creating or ending the guests.
func (s State) Changing() bool { return s == Starting || s == Stopping }

// MayHaveGuests reports whether the nodes in the record's assignments may have guests of the cluster.
func MayHaveGuests(c store.Cluster) bool { return c.State != stopped }

// HasRemains reports whether the last stop, or the last raise that has failed, could not end all guests.
func HasRemains(c store.Cluster) bool { return c.State == broken }

// Shown returns what users see as the state of a cluster, and as its desired state. The nodes may show that a running
// one is degraded or has ended.
func Shown(c store.Cluster) (state, desired api.ClusterState) {
	state, desired = c.State, stopped
	if Of(c) == Waiting {
		state = api.ClusterState_CLUSTER_STATE_WAITING
	}
	if c.ShouldRun() || c.Waits() {
		desired = running
	}
	return state, desired
}

// Word returns the word for a state in messages.
func Word(s api.ClusterState) string {
	switch s {
	case stopped:
		return "stopped"
	case starting:
		return "starting"
	case running:
		return "running"
	case stopping:
		return "stopping"
	case broken:
		return "broken"
	case api.ClusterState_CLUSTER_STATE_DEGRADED:
		return "degraded"
	case api.ClusterState_CLUSTER_STATE_ENDED:
		return "ended"
	case api.ClusterState_CLUSTER_STATE_WAITING:
		return "waiting"
	default:
		return s.String()
	}
}

// WaitNotice returns what the checkpoint with which a cluster begins to wait says about that.
func WaitNotice(node string) string {
	return "the cluster is waiting, because node " + node + " is drained"
}
