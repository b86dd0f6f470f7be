package object

import (
	"encoding/binary"

	"golang.org/x/sys/cpu"
)

// pairs reports whether the processor has the SHA extensions: bit 29 of EBX in leaf 7 of CPUID. Package cpu does not
// report them. A processor with BMI2 has that leaf.
var pairs = cpu.X86.HasBMI2 && cpu.X86.HasSSSE3 && extendedFeatures()&(1<<29) != 0

func extendedFeatures() uint32

//go:noescape
func sumPages2(state *[2][8]uint32, a, b *[PageBytes]byte, k, last *[64]uint32)

// pairOrder lists the words A to H of the state as SHA256RNDS2 wants them in memory: F, E, B, A, then H, G, D, C.
var pairOrder = [8]int{5, 4, 1, 0, 7, 6, 3, 2}

// sumPair hashes the first two pages.
func sumPair(ids []ID, pages [][]byte) {
	var state [2][8]uint32
	for at, word := range pairOrder {
		state[0][at], state[1][at] = initialState[word][0], initialState[word][0]
	}
	sumPages2(&state, (*[PageBytes]byte)(pages[0]), (*[PageBytes]byte)(pages[1]), &roundConstants, &lastConstants)
	for i := range state {
		for at, word := range pairOrder {
			binary.BigEndian.PutUint32(ids[i][4*word:], state[i][at])
		}
	}
}
