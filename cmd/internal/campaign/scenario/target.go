package scenario

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"fermata/protocol/typed"
)

// The names in a target that are neither guests nor probes.
const (
	All   = "all"
	Match = "match" // the guest whose console has shown a fault's pattern
)

// maxGuests is more than a cluster has.
const maxGuests = 4096

// Target selects guests. It is written as [any] [not] NAMES. The zero Target selects all.
type Target struct {
	Any   bool     // one of them, chosen by a seed
	Not   bool     // all but the named ones
	Names []string // guests, probes, All or Match
}

// ParseTarget reads a target.
func ParseTarget(s string) (t Target, err error) {
	if t.Names, err = typed.Hosts(s, maxGuests); err != nil {
		return t, err
	}
	take := func(word string) bool {
		found := len(t.Names) > 0 && t.Names[0] == word
		if found {
			t.Names = t.Names[1:]
		}
		return found
	}
	if t.Any, t.Not = take("any"), take("not"); len(t.Names) == 0 && (t.Not || !t.Any) {
		return t, fmt.Errorf("%q names no guest", s)
	}
	return t, nil
}

// String returns the target in a form that ParseTarget reads.
func (t Target) String() string {
	s := strings.Join(t.Names, ",")
	switch {
	case t.Not:
		s = "not " + s
	case s == "" && !t.Any:
		return All
	}
	if t.Any {
		s = strings.TrimSpace("any " + s)
	}
	return s
}

var errNoGuest = errors.New("selects no guest")

// Lookup returns the guests for which a probe or Match stands.
type Lookup func(name string) ([]string, error)

// Resolve returns the selected ones of a cluster's guests. Named guests keep their order. It is an error if there are
// none.
func (t Target) Resolve(guests []string, seed uint64, lookup Lookup) ([]string, error) {
	names := t.Names
	if len(names) == 0 {
		names = guests
	}
	var chosen []string
	for _, name := range names {
		var more []string
		switch {
		case slices.Contains(guests, name):
			more = []string{name}
		case name == All:
			more = guests
		default:
			var err error
			if more, err = lookup(name); err != nil {
				return nil, err
			}
		}
		chosen = append(chosen, without(more, chosen)...)
	}
	if t.Not {
		chosen = without(guests, chosen)
	}
	if len(chosen) == 0 {
		return nil, fmt.Errorf("%q %w", t, errNoGuest)
	}
	if t.Any {
		at := rand.New(rand.NewPCG(seed, 0)).IntN(len(chosen))
		chosen = chosen[at : at+1]
	}
	return chosen, nil
}

func without(these, those []string) []string {
	return slices.DeleteFunc(slices.Clone(these), func(g string) bool { return slices.Contains(those, g) })
}

var errRunTime = errors.New("only a trial can tell")

// fixed is Resolve without a running cluster. It returns nil if that is not enough.
func (t Target) fixed(guests []string, seed uint64) []string {
	chosen, _ := t.Resolve(guests, seed, func(string) ([]string, error) { return nil, errRunTime })
	return chosen
}

// Candidates returns the guests that t may select in some trial.
func (t Target) Candidates(guests []string) []string {
	t.Any = false
	if chosen := t.fixed(guests, 0); chosen != nil {
		return chosen
	}
	return guests
}

// use is a target at its place in the file, with the names that may stand there.
type use struct {
	Target
	key           string
	line          int
	probes, match bool
	host          bool // it is an end of a network fault
}
