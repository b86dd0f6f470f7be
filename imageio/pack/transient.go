package pack

import "bytes"

// transientMark ends the IDs of packs that are in the tier of a node. One in 2^48 random IDs has it, and guides need
// the beginning of an ID to be random.
const transientMark = "fmtier"

// Transient reports whether the pack belongs to a transient checkpoint, and so is not in the repository.
func (id ID) Transient() bool { return bytes.HasSuffix(id[:], []byte(transientMark)) }

// AsTransient makes the ID of a transient pack from a random one.
func (id ID) AsTransient() ID {
	copy(id[len(id)-len(transientMark):], transientMark)
	return id
}
