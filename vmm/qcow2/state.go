package qcow2

import (
	"encoding/binary"
	"fmt"
)

// StateTag is the name of the snapshot in an image of WithState.
const StateTag = "s"

// The clusters of such an image, in order. The state follows them.
const (
	stateHeader = iota
	stateRefcountTable
	stateRefcounts
	stateActiveL1
	stateSnapshots
	stateL1
	stateL2
	stateData
)

// WithState returns an image without content that has one internal snapshot, with stream as its machine state. QEMU
// stores that state behind the end of the disk (docs/interop/qcow2.txt).
func WithState(stream []byte) ([]byte, error) {
	clusters := int(ceilDiv(int64(len(stream)), ClusterBytes))
	if clusters > ClusterBytes/8 { // one L2 table
		return nil, fmt.Errorf("a machine state of %d bytes does not fit into a snapshot", len(stream))
	}
	image := make([]byte, (stateData+clusters)*ClusterBytes)
	be := binary.BigEndian
	at := func(cluster int) []byte { return image[cluster*ClusterBytes:] }
	point := func(field []byte, cluster int) { be.PutUint64(field, uint64(cluster)*ClusterBytes) }

	h := at(stateHeader)
	copy(h, "QFI\xfb")
	be.PutUint32(h[4:], 3)   // version
	be.PutUint32(h[20:], 16) // cluster_bits
	be.PutUint32(h[36:], 1)  // l1_size
	point(h[40:], stateActiveL1)
	point(h[48:], stateRefcountTable)
	be.PutUint32(h[56:], 1) // refcount_table_clusters
	be.PutUint32(h[60:], 1) // nb_snapshots
	point(h[64:], stateSnapshots)
	be.PutUint32(h[96:], 4)    // refcount_order
	be.PutUint32(h[100:], 104) // header_length

	point(at(stateRefcountTable), stateRefcounts)
	for i := range stateData + clusters {
		be.PutUint16(at(stateRefcounts)[2*i:], 1)
	}

	const id, extraBytes = "1", 16
	s := at(stateSnapshots)
	point(s, stateL1)
	be.PutUint32(s[8:], 1) // entries of the L1 table
	be.PutUint16(s[12:], uint16(len(id)))
	be.PutUint16(s[14:], uint16(len(StateTag)))
	be.PutUint32(s[32:], uint32(len(stream)))
	be.PutUint32(s[36:], extraBytes)
	be.PutUint64(s[40:], uint64(len(stream))) // the size of the disk follows, and is 0
	copy(s[40+extraBytes:], id+StateTag)

	point(at(stateL1), stateL2)
	for i := range clusters {
		point(at(stateL2)[8*i:], stateData+i)
	}
	copy(at(stateData), stream)
	return image, nil
}
