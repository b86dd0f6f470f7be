package guest

import "sync/atomic"

// incarnation is the time for which a Guest is listed in its cluster. After a rollback in place, another Guest has the
// same Machine, so whatever follows a guest must not wait only for the end of its process.
type incarnation struct {
	cluster *Cluster      // immutable once the guest is listed
	over    chan struct{} // likewise; closed when it no longer is
	kept    atomic.Bool   // its machine was alive then
}

// Over returns a channel that is closed when a listed guest has been destroyed or is being rolled back.
func (g *Guest) Over() <-chan struct{} { return g.incarnation.over }

// Replaced reports whether the guest's machine and files may belong to a later incarnation by now.
func (g *Guest) Replaced() bool {
	return g.incarnation.kept.Load() && g.incarnation.cluster.Record().Epoch != g.Epoch
}

func (i *incarnation) begin(c *Cluster) {
	if i.over == nil {
		i.cluster, i.over = c, make(chan struct{})
	}
}

// end may be repeated, because a guest that could not be rolled back is listed again for its destruction.
func (i *incarnation) end(m Machine) {
	if !isClosed(i.over) {
		i.kept.Store(m != nil && !isClosed(m.Exited()))
		close(i.over)
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
