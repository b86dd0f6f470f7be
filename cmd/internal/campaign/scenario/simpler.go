package scenario

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/protocol/injection"
)

const (
	// shortest is where the halving of a fault's time ends. The moment of an injection varies by about as much.
	shortest = 10 * time.Millisecond
	// rarest is where the halving of a probability ends.
	rarest = 0.01
	// maxSingles is the longest list of guests of which each is tried alone, and each is left out.
	maxSingles = 8
)

// Simpler returns valid faults that do less than f: for a shorter time, less often, or to fewer of the guests.
func (f Fault) Simpler(guests []string) (all []Fault) {
	s := f.valid()
	if half := (s.Lasts() / 2).Truncate(time.Millisecond); half >= shortest {
		early := f.with("for", formatDuration(half))
		all = append(all, early, early.with("at", formatDuration(s.At+s.Lasts()-half)))
	}
	if count := s.Fault.GetCount(); count > 1 {
		all = append(all, f.with("count", strconv.FormatUint(count/2, 10)))
	}
	for key, d := range [...]time.Duration{
		time.Duration(s.Fault.GetAfterMs()) * time.Millisecond, time.Duration(s.Fault.GetDelayUs()) * time.Microsecond,
		time.Duration(s.Fault.GetJitterUs()) * time.Microsecond,
	} {
		if half := (d / 2).Truncate(time.Millisecond); half >= shortest {
			all = append(all, f.with([...]string{"after", "delay", "jitter"}[key], formatDuration(half)))
		}
	}
	if half := s.Fault.GetProbability() / 2; half >= rarest {
		all = append(all, f.with("probability", strconv.FormatFloat(half, 'f', -1, 64)))
	}
	if s.Fault.GetShape() == "" { // with other guests, a shape is another fault, and not a smaller one
		for _, fewer := range subsets(s.Guests, guests) {
			all = append(all, f.with("guests", strings.Join(fewer, ",")))
		}
		if s.Guests != nil && injection.PlaceOf(s.Fault) == injection.Wire {
			others := guests
			if struck := s.Guests.fixed(guests, s.Fault.GetSeed()); s.To == nil && len(struck) < len(guests) {
				others = without(guests, struck)
			}
			for _, fewer := range subsets(s.To, others) {
				all = append(all, f.with("to", strings.Join(fewer, ",")))
			}
		}
	}
	return slices.DeleteFunc(all, func(simpler Fault) bool {
		_, err := simpler.Strike()
		return err != nil
	})
}

// subsets returns shorter lists of the guests that t selects, the shortest first. A nil t selects all.
func subsets(t *Target, guests []string) (all [][]string) {
	if t != nil {
		guests = t.fixed(guests, 0)
	}
	switch n := len(guests); {
	case n < 2:
	case n > maxSingles:
		return [][]string{guests[:n/2], guests[n/2:]}
	default:
		all = slices.Collect(slices.Chunk(guests, 1))
		for i := 0; i < n && n > 2; i++ {
			all = append(all, slices.Concat(guests[:i], guests[i+1:]))
		}
	}
	return all
}
