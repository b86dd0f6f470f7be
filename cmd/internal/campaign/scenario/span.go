package scenario

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"fermata/protocol/api"
)

// scale says how the value of a key becomes a whole number, and back.
type scale struct {
	of     func(Strike) int64
	format func(int64) string
	round  int64 // drawn values are multiples of it where the range is wide enough, to be easy to read
}

// shareUnits is the number of units in a share of 1.
const shareUnits = 1e9

// scaleOf returns the scale of a key that can have a range.
func scaleOf(key string) (s scale, ok bool) {
	times := func(unit time.Duration, of func(Strike) int64) scale {
		format := func(n int64) string { return formatDuration(time.Duration(n) * unit) }
		return scale{of, format, int64(time.Millisecond / unit)}
	}
	count := func(of func(Strike) int64) scale {
		return scale{of, func(n int64) string { return strconv.FormatInt(n, 10) }, 1}
	}
	share := func(of func(*api.Fault) float64) scale {
		return scale{
			func(s Strike) int64 { return int64(math.Round(of(s.Fault) * shareUnits)) },
			func(n int64) string { return strconv.FormatFloat(float64(n)/shareUnits, 'f', -1, 64) }, shareUnits / 100,
		}
	}
	switch key {
	case "at":
		s = times(time.Microsecond, func(s Strike) int64 { return s.At.Microseconds() })
	case "for":
		s = times(time.Millisecond, func(s Strike) int64 { return int64(s.Fault.GetForMs()) })
	case "after":
		s = times(time.Millisecond, func(s Strike) int64 { return int64(s.Fault.GetAfterMs()) })
	case "step":
		s = times(time.Millisecond, func(s Strike) int64 { return s.Fault.GetStepMs() })
	case "delay":
		s = times(time.Microsecond, func(s Strike) int64 { return int64(s.Fault.GetDelayUs()) })
	case "jitter":
		s = times(time.Microsecond, func(s Strike) int64 { return int64(s.Fault.GetJitterUs()) })
	case "port":
		s = count(func(s Strike) int64 { return int64(s.Fault.GetPort()) })
	case "count":
		s = count(func(s Strike) int64 { return int64(s.Fault.GetCount()) })
	case "skip":
		s = count(func(s Strike) int64 { return int64(s.Fault.GetSkip()) })
	case "iops":
		s = count(func(s Strike) int64 { return int64(s.Fault.GetIops()) })
	case "rate":
		s = count(func(s Strike) int64 { return int64(s.Fault.GetBytesPerSecond()) })
	case "probability":
		s = share((*api.Fault).GetProbability)
	case "speed":
		s = share((*api.Fault).GetSpeed)
	}
	return s, s.of != nil
}

func formatDuration(d time.Duration) string { return strings.Replace(d.String(), "µ", "u", 1) }

// span is a range A..B, which includes both ends.
type span struct {
	scale
	least, most int64
}

// parseRange reads the value of a key if it is a range.
func parseRange(key, value string) (s span, ranged bool, err error) {
	first, second, dotted := strings.Cut(value, "..")
	if s.scale, ranged = scaleOf(key); !ranged || !dotted {
		return s, false, nil
	}
	least, most := Strike{Fault: &api.Fault{}}, Strike{Fault: &api.Fault{}}
	if err := cmp.Or(least.set(key, strings.TrimSpace(first)), most.set(key, strings.TrimSpace(second))); err != nil {
		return s, true, err
	}
	if s.least, s.most = s.of(least), s.of(most); s.least > s.most || strings.HasPrefix(second, ".") {
		return s, true, fmt.Errorf("%s: %q is no range; write LEAST..MOST", key, value)
	}
	return s, true, nil
}

func (s span) draw(random *rand.Rand) int64 {
	step := int64(1)
	if s.most-s.least >= 10*s.round {
		step = s.round
	}
	return s.least + step*int64(random.Uint64N(uint64((s.most-s.least)/step)+1))
}

// settle returns the fault with the values that choose takes from its ranges.
func (f Fault) settle(choose func(key string, s span) int64) Fault {
	for _, setting := range f {
		if s, ranged, err := parseRange(setting.Key, setting.Value); ranged && err == nil {
			f = f.with(setting.Key, s.format(choose(setting.Key, s)))
		}
	}
	return f
}

// extremes returns faults without ranges. If they are valid, so is every value from the ranges, apart from a step of 0.
func (f Fault) extremes() []Fault {
	pick := func(forMost bool) Fault {
		return f.settle(func(key string, s span) int64 {
			if (key == "for") == forMost { // "after" must be shorter than "for"
				return s.most
			}
			return s.least
		})
	}
	return []Fault{pick(false), pick(true)}
}

// Sample returns the fault with one value from each of its ranges.
func (l Listed) Sample() Fault { return l.extremes()[0] }
