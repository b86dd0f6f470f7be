package guest

import "fermata/nodeagent/internal/ram"

// share is what a cluster has of its node's memory, in bytes. Cluster.mu guards it.
type share struct {
	account *ram.Account
	guests  int64
	kept    int64 // see KeepMemory
}

func (s *share) set(guests, kept int64) {
	s.account.AddGuest(max(guests, kept) - max(s.guests, s.kept))
	s.guests, s.kept = guests, kept
}

// Memory returns the memory of all guests, complete or not, in bytes.
func (c *Cluster) Memory() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.memory.guests
}

// KeepMemory keeps the memory of the present guests for those that replace them, until the result is called. Nobody
// else gets it meanwhile, and they get it even if the node has promised more than it has.
//
// Preconditions: the caller has the cluster's turn.
func (c *Cluster) KeepMemory() (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.memory.set(c.memory.guests, c.memory.guests)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.memory.set(c.memory.guests, 0)
	}
}

// MemoryFree returns how much memory further guests of this cluster can have, in bytes.
func (c *Cluster) MemoryFree() uint64 {
	free := max(c.memory.account.Free(), 0)
	c.mu.Lock()
	defer c.mu.Unlock()
	return uint64(free + max(c.memory.kept-c.memory.guests, 0))
}
