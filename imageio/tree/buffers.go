package tree

import "sync"

// runBytes has room for a run of the default size, also if it is encrypted.
const runBytes = 256<<10 + 8<<10

// idleRuns spares short reads the page faults and garbage collections of fresh buffers.
var idleRuns = sync.Pool{New: func() any {
	b := make([]byte, runBytes)
	return &b
}}

// orIdle returns b, or a buffer for a run if b is nil.
func orIdle(b []byte) []byte {
	if b != nil {
		return b
	}
	return *idleRuns.Get().(*[]byte)
}

// recycle takes a buffer that nobody uses any more, which may be nil.
func recycle(b []byte) {
	if cap(b) >= runBytes-4<<10 { // decrypting takes a few bytes off the front
		idleRuns.Put(&b)
	}
}
