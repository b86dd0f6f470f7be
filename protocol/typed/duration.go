package typed

import (
	"cmp"
	"fmt"
	"math/big"
	"regexp"
	"slices"
	"strings"
	"time"
)

const day = 24 * time.Hour

var durationUnits = map[time.Duration][]string{
	time.Nanosecond:  {"ns"},
	time.Microsecond: {"us", "µs", "μs", "usec"},
	time.Millisecond: {"ms", "msec", "millisecond", "milliseconds"},
	time.Second:      {"s", "sec", "secs", "second", "seconds"},
	time.Minute:      {"m", "min", "mins", "minute", "minutes"},
	time.Hour:        {"h", "hr", "hrs", "hour", "hours"},
	day:              {"d", "day", "days"},
	7 * day:          {"w", "week", "weeks"},
	365 * day:        {"y", "year", "years"},
}

var (
	termForm = regexp.MustCompile(`^([0-9]+(?:\.[0-9]+)?|\.[0-9]+) ?(\pL+) ?`)
	// The forms of --time in sbatch(1) that have only one meaning.
	hoursForm = regexp.MustCompile(`^()([0-9]+):([0-5]?[0-9]):([0-5]?[0-9])$`)
	daysForm  = regexp.MustCompile(`^([0-9]+)-([0-9]{1,2})(?::([0-5]?[0-9])(?::([0-5]?[0-9]))?)?$`)
	// Slurm takes this for minutes and seconds, LSF for hours and minutes.
	pairForm = regexp.MustCompile(`^([0-9]+):([0-9]{1,2})$`)
)

// Duration reads a duration: numbers with units (90s, 10 min, 1h30m, 30d), or Slurm's 1:30:00 and
// 2-12:00:00. A day has 24 hours, and a year 365 days.
func Duration(s string) (time.Duration, error) {
	t := squeeze(s)
	if d, err := time.ParseDuration(t); err == nil {
		return d, nil
	}
	if m := pairForm.FindStringSubmatch(t); m != nil {
		return 0, ambiguous(s, "write %[1]sh%[2]sm or %[1]sm%[2]ss", m[1], m[2])
	}
	if _, err := Int(t); err == nil {
		return 0, fmt.Errorf("%s is not a duration; add a unit, as in %[2]ss, %[2]sm, %[2]sh or %[2]sd", quote(s), t)
	}
	for _, form := range []*regexp.Regexp{hoursForm, daysForm} {
		if m := form.FindStringSubmatch(t); m != nil {
			t = cmp.Or(m[1], "0") + "d" + m[2] + "h" + cmp.Or(m[3], "0") + "m" + cmp.Or(m[4], "0") + "s"
		}
	}
	sum := new(big.Rat)
	for first := true; first || t != ""; first = false {
		m := termForm.FindStringSubmatch(t)
		if m == nil || unitOf(m[2]) == 0 {
			return 0, fmt.Errorf("%s is not a duration (such as 500ms, 10min, 30d or 1:30:00)", quote(s))
		}
		if m[2] == "M" { // a month in systemd.time(7)
			return 0, ambiguous(s, "write %smin for minutes, and count months in days", m[1])
		}
		sum.Add(sum, times(m[1], int64(unitOf(m[2]))))
		t = t[len(m[0]):]
	}
	ns := new(big.Int).Quo(sum.Num(), sum.Denom())
	if !ns.IsInt64() {
		return 0, fmt.Errorf("%s is too long", quote(s))
	}
	return time.Duration(ns.Int64()), nil
}

// unitOf returns the length of a unit, or 0 if there is no such unit.
func unitOf(name string) time.Duration {
	for unit, names := range durationUnits {
		if slices.Contains(names, strings.ToLower(name)) {
			return unit
		}
	}
	return 0
}
