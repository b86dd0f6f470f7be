// Package content says what the files of the walk's container hold. Both the builder of its image and its program use
// it.
package content

import (
	"encoding/binary"
	"fmt"
)

// EditionVariable tells the program which build of the image it was started from. It reaches the guest in the RAM
// disk, and so by another way than the image.
const EditionVariable = "WALK_EDITION"

// Paths in the guest.
const (
	Program = "/bin/walk"
	Hidden  = "/fixed/hidden"  // an upper layer deletes it
	Doomed  = "/state/doomed"  // the program deletes it
	Ready   = "/dev/shm/ready" // the program makes it when it has begun to read the console
	Stopped = "/stopped"       // the program makes it at its stop signal
)

// Sizes. A power cut may tear anything larger than a sector.
const (
	Page       = 4096
	Sector     = 512
	FixedFiles = 4
	FixedBytes = 1 << 20
	StateFiles = 3
	StateBytes = 128 << 10
)

// Fixed returns the path of a file that is only read.
func Fixed(file int) string { return fmt.Sprint("/fixed/", file) }

// State returns the path of a file that the program changes. In the image, all its sectors have the mark 0.
func State(file int) string { return fmt.Sprint("/state/", file) }

// Mix spreads the bits of a number, as SplitMix64 does.
func Mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Fill fills b with what a seed stands for. The seed 0 stands for zeros.
func Fill(b []byte, seed uint64) {
	for x := seed; len(b) >= 8; b, x = b[8:], x+seed {
		binary.LittleEndian.PutUint64(b, x)
	}
}

// Holds reports whether b is as Fill leaves it.
func Holds(b []byte, seed uint64) bool {
	var differs uint64
	for x := seed; len(b) >= 8; b, x = b[8:], x+seed {
		differs |= binary.LittleEndian.Uint64(b) ^ x
	}
	return differs == 0
}

// FixedSeed returns the seed of a page in a Fixed file. No two editions have a page in common.
func FixedSeed(edition, file, page int) uint64 { return Mix(uint64(edition<<32|file<<24|page) + 1) }

// FillSector fills a sector of a State file, counted over all of them. It begins with its mark.
func FillSector(b []byte, sector int, mark uint64) {
	binary.LittleEndian.PutUint64(b, mark)
	Fill(b[8:Sector], Mix(mark)+Mix(uint64(sector)+1))
}

// MarkOf returns the mark of a sector, and whether the rest fits it.
func MarkOf(b []byte, sector int) (mark uint64, whole bool) {
	mark = binary.LittleEndian.Uint64(b)
	return mark, Holds(b[8:Sector], Mix(mark)+Mix(uint64(sector)+1))
}
