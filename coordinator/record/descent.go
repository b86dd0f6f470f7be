package record

import "fermata/coordinator/store"

// Descent identifies an incarnation, and says where its state came from. The zero value stands for an unknown one.
type Descent struct {
	Since  uint64 `json:"since,omitempty"`  // epoch in which it began
	Origin string `json:"origin,omitempty"` // ID of the checkpoint that it continues; empty: its guests were booted
}

// DescentOf returns the descent of the incarnation to which an epoch of c belongs. Only the present one is known.
func DescentOf(c store.Cluster, epoch uint64) Descent {
	switch {
	case epoch < c.Since:
		return Descent{}
	case c.Lineage.Origin != 0:
		return Descent{Since: c.Since, Origin: ID(c.Name, c.Lineage.Origin)}
	}
	return Descent{Since: c.Since, Origin: c.Lineage.Branched}
}
