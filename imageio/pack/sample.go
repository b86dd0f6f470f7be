package pack

import "fermata/imageio/object"

const (
	// samplePiece is how much of each page a sample has.
	samplePiece = 256
	// sampleGroup is the number of successive pages whose pieces have the same offset, which reveals similar pages.
	sampleGroup = 4
	// leastSampled is the size of the shortest run whose sample says enough.
	leastSampled = 32 * object.PageBytes
)

// promises reports whether a run may be worth compressing. After a run that was not, it tries a sixteenth of this
// one first. It overwrites room.
func (e *Encoder) promises(room, raw []byte) bool {
	if !e.wasted.Load() || len(raw) < leastSampled || len(room) < len(raw)/2 {
		return true
	}
	sample := room[:0]
	for page := range len(raw) / object.PageBytes {
		at := page*object.PageBytes + page/sampleGroup*5*samplePiece%object.PageBytes // reaches all 16 offsets
		sample = append(sample, raw[at:at+samplePiece]...)
	}
	// Short pieces compress less than whole pages, so a small gain suffices.
	return len(e.compress(room[len(sample):], sample)) < len(sample)-len(sample)/(4*worthwhile)
}
