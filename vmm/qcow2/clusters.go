package qcow2

import (
	"math/bits"

	"fermata/imageio/extent"
)

// ClusterBytes is the cluster size of overlays. It is QEMU's default.
const ClusterBytes = 64 << 10

// Clusters is a set of clusters of a disk. Cluster i is in the set if bit i%8 of byte i/8 is set.
type Clusters []byte

// ClustersLen returns the length of a set of clusters of a disk of size bytes.
func ClustersLen(size int64) int64 { return ceilDiv(size, 8*ClusterBytes) }

// ClustersOf returns the clusters of a disk of size bytes that share a byte with parts.
func ClustersOf(parts extent.Set, size int64) Clusters {
	c := make(Clusters, ClustersLen(size))
	for e := range parts.Within(extent.Extent{Len: size}).All() {
		c.Add(e)
	}
	return c
}

func ceilDiv(a, b int64) int64 { return (a + b - 1) / b }

// Add adds the clusters that share a byte with e.
//
// Preconditions: e is inside the disk.
func (c Clusters) Add(e extent.Extent) {
	if e.Empty() {
		return
	}
	for i, end := e.Off/ClusterBytes, ceilDiv(e.End(), ClusterBytes); i < end; {
		if i%8 == 0 && end-i >= 8 {
			c[i/8] = 0xff
			i += 8
			continue
		}
		c[i/8] |= 1 << (i % 8)
		i++
	}
}

// Has reports whether cluster i is in the set.
func (c Clusters) Has(i int64) bool { return i/8 < int64(len(c)) && c[i/8]&(1<<(i%8)) != 0 }

// count returns how many of the clusters from..to-1 are in both sets. from must be a multiple of 8.
func count(a, b Clusters, from, to int64) (n int64) {
	to = min(to, 8*int64(len(a)), 8*int64(len(b)))
	for i := from; i < to; i += 8 {
		both := a[i/8] & b[i/8]
		if to-i < 8 {
			both &= 1<<(to-i) - 1
		}
		n += int64(bits.OnesCount8(both))
	}
	return n
}

// Parts returns the clusters as parts of a disk of size bytes. It is the inverse of ClustersOf.
func (c Clusters) Parts(size int64) (parts extent.Set) {
	for i := int64(0); i < int64(len(c))*8; i++ {
		if c[i/8] == 0 {
			i |= 7
			continue
		}
		first := i
		for c.Has(i) {
			i++
		}
		parts.Add(extent.Extent{Off: first * ClusterBytes, Len: (i - first) * ClusterBytes})
	}
	return parts.Within(extent.Extent{Len: size})
}
