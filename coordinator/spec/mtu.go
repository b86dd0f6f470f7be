package spec

// wideMTU is the MTU of a network that has only the cluster's guests. Cards on the fabric have no segmentation offload,
// and long frames save the same work. A Linux guest needs contiguous memory for each frame that it sends. With its
// overhead, a frame of this size still fits into 32 KiB, the most that the kernel finds easily
// (PAGE_ALLOC_COSTLY_ORDER in linux/mmzone.h).
const wideMTU = 32000

// WidenNetworks gives long frames to the switch's networks whose MTU is open, and reports whether there were any. It
// is for guests that boot, because a card keeps its MTU.
func (s *Spec) WidenNetworks() (changed bool) {
	for i := range s.Networks {
		if n := &s.Networks[i]; n.OpenMTU && n.Transport == TransportSwitch {
			n.MTU, n.OpenMTU, changed = wideMTU, false, true
		}
	}
	return changed
}
