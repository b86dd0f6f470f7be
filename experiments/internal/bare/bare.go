// Package bare builds a guest that sends and receives frames without touching their payload. Under emulation, Linux
// spends most of its time on copies and checksums, which hides what the network costs. This guest does not.
//
// It needs one virtio-net card on the root bus, whose MTU it fills, and 64 MiB of memory. With an empty command line,
// it only answers.
package bare

import (
	"context"
	_ "embed" // for source
	"encoding/binary"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/guests"
)

//go:embed src/bare.c
var source string

// Compiler is the program that Build needs.
const Compiler = "gcc"

// Build compiles the guest's kernel into dir, and returns its path.
func Build(ctx context.Context, dir string) (string, error) {
	kernel := filepath.Join(dir, "bare")
	cmd := exec.CommandContext(ctx, Compiler, "-m32", "-O2", "-Wall", "-Wextra", "-Werror", "-Wno-array-bounds",
		"-ffreestanding", "-nostdlib", "-static", "-fno-pie", "-no-pie", "-fno-stack-protector", "-fcf-protection=none",
		"-mgeneral-regs-only", "-Wl,-Ttext-segment=0x100000,--build-id=none,-z,noseparate-code",
		"-o", kernel, "-x", "c", "-")
	cmd.Stdin = strings.NewReader(source)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("compile the bare guest: %w\n%s", err, out)
	}
	return kernel, nil
}

// MaxLength is the longest duration for Measure. The guest's clock wraps around after twice that.
const MaxLength = 20 * time.Second

// Measure returns the command line of a guest that sends some streams of a duration to a guest that answers. It then
// rests for 0.7 s, and measures as many series of round trips.
func Measure(times int, length time.Duration) string {
	return fmt.Sprintf("bare.times=%d bare.ms=%d", times, length.Milliseconds())
}

// Alternate is like Measure, but a stream and a series of round trips take turns for ever.
func Alternate(length time.Duration) string { return Measure(1, length) + " bare.alternate=1" }

// Flood is the command line of a guest that broadcasts as fast as its card takes frames, for ever.
const Flood = "bare.flood=1"

// Number returns the position of a frame among all that its guest has sent, from 1.
func Number(frame []byte) uint32 { return binary.LittleEndian.Uint32(frame[16:]) }

// Results are what a measuring guest has reported so far.
type Results struct {
	Bytes      float64   // of all streams
	BytesPerS  []float64 // for each stream
	Rested     bool      // the round trips have begun
	RoundTripS []float64 // the mean of each series
}

// tick is the unit of the guest's clock, QEMU's HPET, in seconds.
const tick = 10e-9

// Read decodes a guest's console. It is an error if a frame was lost.
func Read(console []byte) (r Results, err error) {
	for text := range strings.Lines(string(console)) {
		line, _ := guests.Parse(text)
		number := func(key string) float64 {
			n, bad := strconv.ParseFloat(line.Pairs[key], 64)
			err = errors.Join(err, bad)
			return n
		}
		switch line.Kind {
		case "BARE-NO-CARD":
			return r, errors.New("the bare guest finds no card with the legacy interface on the root bus")
		case "BARE-STREAM":
			if gaps := number("gaps"); gaps > 0 {
				return r, fmt.Errorf("a stream of the bare guest has %v gaps", gaps)
			}
			bytes := number("frames") * number("length")
			r.Bytes, r.BytesPerS = r.Bytes+bytes, append(r.BytesPerS, bytes/(number("ticks")*tick))
		case "BARE-RESTED":
			r.Rested = true
		case "BARE-TRIPS":
			r.RoundTripS = append(r.RoundTripS, number("ticks")*tick/number("frames"))
		}
	}
	return r, err
}
