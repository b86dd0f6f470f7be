package store

// Waiting says that a cluster was saved and stopped because a node has left, and that it is to go on when there is
// room. Its desired state is stopped meanwhile, so a leader that does not know this record keeps it stopped. The zero
// value says that the cluster does not wait.
type Waiting struct {
	Checkpoint uint64 `json:"checkpoint"`       // epoch of the one that has saved it
	Node       string `json:"node"`             // that has left
	Reason     string `json:"reason,omitempty"` // why it has not been restarted; empty: that has not been tried

	// Unended are the nodes that have not confirmed the end of guests that have run.
	Unended []string `json:"unended,omitempty"`
}

// NoteUnended sets Waiting.Unended, if the cluster waits.
func (c *Cluster) NoteUnended(nodes []string) {
	if c.Waits() {
		c.Waiting.Unended = nodes
	}
}

// Waits reports whether the cluster is waiting, or being stopped or restarted for that. The cluster of a job waits only
// until its attempt has left, because the batch system finds the room.
func (c Cluster) Waits() bool {
	return c.Waiting.Checkpoint != 0 && (c.Job.ID == "" || c.Job.Runs())
}
