package resets

import (
	"fmt"
	"io"
	"os"
	"strings"
	"time"
)

// Trace is the trace event with which QEMU logs each reset, if it was built with the trace backend "log". There is no
// such event for the machine. But every PC has a PS/2 mouse, and only the machine's reset resets it in this way; the
// command of a driver takes another (hw/input/ps2.c).
const Trace = "ps2_mouse_reset"

// logBytes is how much of the end of a log is searched. It holds about a thousand resets.
const logBytes = 64 << 10

// logged returns the times of the last resets in QEMU's log, as far as that can be read.
func logged(log string) (times []time.Time) {
	f, err := os.Open(log)
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }()     // we have only read from it
	_, _ = f.Seek(-logBytes, io.SeekEnd) // fails if the log is shorter
	end, _ := io.ReadAll(io.LimitReader(f, 2*logBytes))
	for line := range strings.Lines(string(end)) {
		stamp, _, found := strings.Cut(line, Trace+" ")
		if !found {
			continue
		}
		var thread, seconds, micros int64
		if at, err := time.Parse(time.RFC3339Nano+" ", stamp); err == nil { // as QEMU 11 writes it
			times = append(times, at)
		} else if _, err := fmt.Sscanf(stamp, "%d@%d.%d:", &thread, &seconds, &micros); err == nil { // and 7.2
			times = append(times, time.Unix(seconds, micros*1000))
		}
	}
	return times
}
