package object

// Lanes is the number of pages that SumPages hashes at once. SumPages is fastest if
// it gets a multiple of Lanes.
const Lanes = 16

// SumPages sets ids[i] to the ID of pages[i], as Sum does for a single page. Each
// page has PageBytes bytes. Where the processor supports it, SumPages hashes sixteen
// pages at once, one in each lane of the vector registers. That is several times
// faster. With only the SHA extensions, it hashes two at once.
//
// Preconditions: ids is as long as pages, and nobody writes to the pages meanwhile.
func SumPages(ids []ID, pages [][]byte) {
	for len(pages) > 0 {
		n := min(Lanes, len(pages))
		switch {
		case lanes > 1 && n >= fewLanes:
			sumLanes(ids[:n], pages[:n])
		case pairs && n >= 2:
			n = 2
			sumPair(ids, pages)
		default:
			n = 1
			ids[0] = Sum(pages[0][:PageBytes])
		}
		ids, pages = ids[n:], pages[n:]
	}
}

// SumEqual is SumPages for at most Lanes objects that have any one length, such as leaves.
func SumEqual(ids []ID, objects [][]byte) {
	switch {
	case len(objects) > 0 && len(objects[0]) == PageBytes:
		SumPages(ids, objects)
	case lanes > 1 && len(objects) >= fewLanes:
		sumEqualLanes(ids, objects)
	default:
		for i, data := range objects {
			ids[i] = Sum(data)
		}
	}
}
