//go:build !amd64

package object

const (
	lanes    = 1
	fewLanes = Lanes + 1
	pairs    = false
)

func sumLanes([]ID, [][]byte) {} // never called: lanes is 1

func sumEqualLanes([]ID, [][]byte) {} // likewise

func sumPair([]ID, [][]byte) {} // never called: pairs is false
