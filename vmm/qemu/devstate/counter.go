package devstate

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"fermata/vmm"
)

// Under TCG, a guest's time stamp counter is QEMU's ticks plus the tsc_offset of its processor (helper_rdtsc in
// target/i386/tcg/misc_helper.c). A stream has both, but the ticks of one process never go back (cpu_ticks_prev in
// system/cpu-timers.c). So a QEMU that has run keeps its ticks, and the offsets take up the difference.
//
// The version of a section fixes the positions of its fields (vmstate_timers, and vmstate_x86_cpu in
// target/i386/machine.c).
const (
	timerVersion = 2 // begins with the ticks
	cpuVersion   = 12
	cpuEFER      = 816
	cpuTSCOffset = 896

	eferSVME = 1 << 12 // the processor may run nested guests
)

// counters refers to the fields of a stream that make up the time stamp counters.
type counters struct {
	ticks   []byte
	offsets [][]byte
}

func findCounters(stream []byte, processors int) (c counters, err error) {
	if c.ticks, err = findTicks(stream); err != nil {
		return c, err
	}
	for _, cpu := range findSections(stream, "cpu", cpuVersion, cpuTSCOffset+8) {
		if binary.BigEndian.Uint64(cpu[cpuEFER:])&eferSVME != 0 { // each exit from such a guest clears the offset
			return c, fmt.Errorf("%w: the guest runs nested guests under TCG", vmm.ErrUnsupported)
		}
		c.offsets = append(c.offsets, cpu[cpuTSCOffset:])
	}
	if len(c.offsets) != processors {
		return c, fmt.Errorf("%w: the state of the processors has an unknown format", vmm.ErrUnsupported)
	}
	return c, nil
}

func findTicks(stream []byte) ([]byte, error) {
	timers := findSections(stream, "timer", timerVersion, 8)
	if len(timers) != 1 {
		return nil, fmt.Errorf("%w: the state of QEMU's clock has an unknown format", vmm.ErrUnsupported)
	}
	return timers[0], nil
}

// findSections returns the first size bytes in each section with this name and version.
func findSections(stream []byte, name string, version uint32, size int) (found [][]byte) {
	const before, behind = 5, 8 // kind and number; instance and version
	key := appendName(nil, name)
	for at := before; at < len(stream); at += len(key) {
		i := bytes.Index(stream[at:], key)
		if i < 0 {
			break
		}
		at += i
		rest := stream[at+len(key):]
		if stream[at-before] == sectionFull && len(rest) >= behind+size && binary.BigEndian.Uint32(rest[4:]) == version {
			found = append(found, rest[behind:][:size])
		}
	}
	return found
}

// withTicksOf returns a copy of a stream that has the same time stamp counters, but the ticks of the stream present.
func withTicksOf(stream, present []byte, processors int) ([]byte, error) {
	now, err := findTicks(present)
	if err != nil {
		return nil, err
	}
	stream = bytes.Clone(stream)
	c, err := findCounters(stream, processors)
	if err != nil {
		return nil, err
	}
	be := binary.BigEndian
	for _, offset := range c.offsets {
		be.PutUint64(offset, be.Uint64(offset)+be.Uint64(c.ticks)-be.Uint64(now))
	}
	copy(c.ticks, now)
	return stream, nil
}
