package capture

import "slices"

// Overdraw implements Instant. It also releases the writers that wait already.
func (c *Snapshot) Overdraw() (end func()) {
	c.pool.overdraws.Store(true)
	c.mu.Lock()
	waits := slices.Clone(c.waits)
	c.mu.Unlock()
	for _, w := range waits {
		c.tryAdmit(w.chunkRef)
	}
	return func() { c.pool.overdraws.Store(false) }
}
