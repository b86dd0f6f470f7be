// Package guestclock converts the times that files get in the guests of a job to true ones.
package guestclock

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/shell"
	"fermata/protocol/fault"
)

// Clock relates the time of the guests, which stands still while a job waits, to that of this machine. The zero value
// changes no time.
type Clock struct{ readings []reading } // both times increase

type reading struct{ guest, host time.Time }

// Line returns the line for one look at both clocks. Later releases read it, so it is a format: both times in
// nanoseconds since 1970, and a full stop that shows it to be whole.
func Line(guest, host time.Time) string {
	return fmt.Sprintf("\n%d %d.", guest.UnixNano(), host.UnixNano())
}

// Parse reads lines of Line, of which the first is from just before the script began. It skips those that
// are damaged, and those at which a clock has not advanced.
func Parse(lines string) (c Clock) {
	for line := range strings.Lines(lines) {
		var guest, host int64
		if _, err := fmt.Sscanf(line, "%d %d.", &guest, &host); err != nil {
			continue
		}
		r := reading{time.Unix(0, guest).UTC(), time.Unix(0, host).UTC()}
		if n := len(c.readings); n == 0 || r.guest.After(c.readings[n-1].guest) && r.host.After(c.readings[n-1].host) {
			c.readings = append(c.readings, r)
		}
	}
	return c
}

// Begun returns the time of the guests just before the script began, or zero.
func (c Clock) Begun() time.Time {
	if len(c.readings) == 0 {
		return time.Time{}
	}
	return c.readings[0].guest
}

// TrueTime returns the function that adds to a time the lag that the guests had then, and keeps the order of times.
// Times before the script began stay as they are, and so do those that the guests have not reached by now, the time
// of this machine: a program has set them, or copied them from an input.
func (c Clock) TrueTime(now time.Time) func(time.Time) time.Time {
	const (
		slack   = time.Minute // for the error of a reading, and for files that are written after now
		squeeze = 1_000_000   // the times of files are milliseconds apart, and stay different
	)
	return func(t time.Time) time.Time {
		next, exact := slices.BinarySearchFunc(c.readings, t, func(r reading, t time.Time) int { return r.guest.Compare(t) })
		if exact {
			next++
		}
		if next == 0 {
			return t
		}
		from := c.readings[next-1]
		shifted := t.Add(from.host.Sub(from.guest))
		if next == len(c.readings) {
			if shifted.After(now.Add(slack)) {
				return t
			}
			return shifted
		}
		// If the clock has been stepped, the lag has shrunk at some moment before the next reading.
		to := c.readings[next]
		latest := to.host.Add(-min(to.guest.Sub(t)/squeeze, to.host.Sub(from.host)))
		if shifted.After(latest) {
			return latest
		}
		return shifted
	}
}

// atHome begins a script. A login to a container begins in the WORKDIR of its image.
const atHome = `cd "$HOME" || exit` + "\n"

// nowScript waits for its cue, and prints the time that a file then gets, and the file $1. The date of BusyBox may lack
// nanoseconds. An empty file fits on a full disk, and the shell makes it without starting a program.
const nowScript = atHome + `read -r cue && : >"$1.now" && TZ=UTC0 stat -c %z "$1.now" && { [ ! -e "$1" ] || cat "$1"; }`

// Note adds a reading to a file in a guest, and returns all. The file is relative to the home directory, unless
// absolute, and its directory exists. Call it before the script begins, and soon after each restart. If the disk is
// full, the reading is only in the result.
//
// If the guests are known to have run since some time, the reading counts from then: the script does not wait for it.
func Note(ctx context.Context, in shell.Runner, file string, runSince time.Time) (Clock, error) {
	var host time.Time
	look := shell.Script{What: "read the clock", Body: nowScript, Args: []string{file}, Stdin: "\n"}
	// A busy guest takes seconds to start a shell. The host's time comes first, so that no result is from the future.
	look.Begun = func() { host = time.Now() }
	answer, err := look.Ask(ctx, in)
	if err != nil {
		return Clock{}, err
	}
	now, lines, _ := strings.Cut(answer, "\n")
	guest, err := time.Parse(time.DateTime, strings.TrimSuffix(now, " +0000"))
	if err != nil {
		return Clock{}, fault.New(fault.Invalid, "the guest reports the time %.100q", now)
	}
	line := Line(guest, host)
	if !runSince.IsZero() {
		ran := host.Sub(runSince)
		if earlier := Parse(lines).readings; len(earlier) > 0 { // Parse would skip a reading that precedes the last
			ran = min(ran, max(guest.Sub(earlier[len(earlier)-1].guest)-time.Nanosecond, 0))
		}
		line = Line(guest.Add(-ran), host.Add(-ran)) + line
	}
	add := shell.Script{What: "note the time", Body: atHome + `printf %s "$2" >>"$1" || :`, Args: []string{file, line}}
	_, err = add.Ask(ctx, in)
	return Parse(lines + line), err
}
