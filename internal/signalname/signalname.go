// Package signalname reads the names of signals, as the STOPSIGNAL of a container's image has them.
package signalname

import (
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// The real-time signals that the GNU C library leaves to programs; see signal(7).
const rtMin, rtMax = 34, 64

// Parse takes a number, or a name such as SIGINT, int or RTMIN+3. It returns 0 for anything else.
func Parse(name string) unix.Signal {
	name = strings.TrimPrefix(strings.ToUpper(strings.TrimSpace(name)), "SIG")
	if s := unix.SignalNum("SIG" + name); s != 0 {
		return s
	}
	first, base := 1, 0
	if offset, is := strings.CutPrefix(name, "RTMIN"); is {
		name, first, base = offset, rtMin, rtMin
	} else if offset, is := strings.CutPrefix(name, "RTMAX"); is {
		name, first, base = offset, rtMin, rtMax
	}
	n, err := strconv.Atoi(name)
	if n += base; err != nil && (name != "" || base == 0) || n < first || n > rtMax {
		return 0
	}
	return unix.Signal(n)
}
