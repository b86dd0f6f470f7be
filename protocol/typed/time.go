package typed

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	epochForm = regexp.MustCompile(`^(?:@([0-9]{1,11})|([0-9]{10}))$`)
	clockForm = regexp.MustCompile(`^[0-9]{1,2}:[0-9]{2}(:[0-9]{2})?$`)
	aheadForm = regexp.MustCompile(`(?i)^(?:now ?\+ ?|\+|in )(.*)$`)
	// dateForm has a day, and optionally hours and minutes, seconds, and a zone.
	dateForm = regexp.MustCompile(`^([0-9]{4}-[0-9]{2}-[0-9]{2}|TODAY|TOMORROW)` +
		`(?:[T ]([0-9]{1,2}:[0-9]{2})(:[0-9]{2}(?:[.,][0-9]+)?)? ?(Z|UTC|GMT|[+-][0-9]{2}(?::?[0-9]{2})?)?)?$`)
)

// Time reads a point in time:
//
//	2026-03-01T12:00:00Z, 2026-03-01 12:00 +0100  RFC 3339, also with a space and without seconds
//	2026-03-01T12:00:00, tomorrow 08:00           in the zone of now, as Slurm prints it
//	90s, now+2hours, now+1:30:00                  a duration after now
//	1772366400, @1772366400                       seconds since 1970
func Time(s string, now time.Time) (time.Time, error) {
	t := squeeze(s)
	if m := epochForm.FindStringSubmatch(t); m != nil {
		seconds, err := strconv.ParseInt(m[1]+m[2], 10, 64)
		return time.Unix(seconds, 0), err
	}
	if clockForm.MatchString(t) {
		return time.Time{}, ambiguous(s, `write "today %s" for a time of day, or a duration such as now+1h30m`, t)
	}
	if m := aheadForm.FindStringSubmatch(t); m != nil {
		if _, err := Int(m[1]); err == nil {
			m[1] += "s" // as for --begin in sbatch(1)
		}
		d, err := Duration(m[1])
		return now.Add(d), err
	}
	if m := dateForm.FindStringSubmatch(strings.ToUpper(t)); m != nil {
		return dated(s, m[1], cmp.Or(m[2], "00:00")+cmp.Or(m[3], ":00"), m[4], now)
	}
	// The output of date(1). Parse takes the name of an unknown zone for UTC.
	if at, err := time.ParseInLocation(time.UnixDate, t, now.Location()); err == nil {
		if at.Location() == now.Location() || at.Location() == time.UTC {
			return at, nil
		}
	}
	if d, err := Duration(t); err == nil && !daysForm.MatchString(t) { // 12-27 may be a date
		return now.Add(d), nil
	}
	return time.Time{}, notTime(s)
}

func notTime(s string) error {
	return fmt.Errorf("%s is not a time (such as 2026-03-01T12:00:00Z) or a duration (such as 90s)", quote(s))
}

// dated returns the time that the parts of s stand for.
func dated(s, date, clock, zone string, now time.Time) (time.Time, error) {
	switch date {
	case "TODAY":
		date = now.Format(time.DateOnly)
	case "TOMORROW":
		date = now.AddDate(0, 0, 1).Format(time.DateOnly)
	}
	offset := "+0000"
	if strings.ContainsAny(zone, "+-") {
		offset = (strings.ReplaceAll(zone, ":", "") + "00")[:len(offset)]
	}
	at, err := time.Parse(time.DateTime+"-0700", date+" "+clock+offset)
	if err != nil {
		return time.Time{}, notTime(s)
	}
	if zone != "" {
		return at, nil
	}
	// When clocks change, a local time can occur twice or not at all.
	var found []time.Time
	for _, near := range []time.Time{at.Add(-day), at.Add(day)} {
		_, east := near.In(now.Location()).Zone()
		local := at.Add(-time.Duration(east) * time.Second).In(now.Location())
		if _, is := local.Zone(); is == east && (len(found) == 0 || !found[0].Equal(local)) {
			found = append(found, local)
		}
	}
	if len(found) != 1 {
		return time.Time{}, ambiguous(s, "the clocks change at that time, so add a zone such as Z or +01:00")
	}
	return found[0], nil
}
