package guest

import (
	"encoding/binary"
	"net"
	"slices"
)

// StampOf returns the stamp that a guest had when it sent a frame; see struct frame in src/frames.c.
func StampOf(frame []byte) (_ Stamp, isOfGuest bool) {
	if len(frame) < 28 || binary.BigEndian.Uint16(frame[12:]) != 0x88b6 {
		return 0, false
	}
	return Stamp(binary.LittleEndian.Uint32(frame[24:])), true
}

// Noise returns frames that a ring of guests ignores: to one, to all and to nobody, and one with the address of a guest
// as its source.
func Noise(count int) (frames [][]byte) {
	const stranger = "02:00:00:00:00:01"
	for _, ends := range [][2]string{
		{MAC(0, 1, count), stranger}, {"ff:ff:ff:ff:ff:ff", stranger}, {"02:00:00:00:00:02", stranger},
		{"ff:ff:ff:ff:ff:ff", MAC(0, 1, count)},
	} {
		to, _ := net.ParseMAC(ends[0]) // all are well-formed
		from, _ := net.ParseMAC(ends[1])
		frames = append(frames, slices.Concat(to, from, []byte{0x88, 0xb7}, make([]byte, 50)))
	}
	return frames
}
