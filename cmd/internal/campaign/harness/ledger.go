package harness

import (
	"errors"
	"slices"
	"time"

	"fermata/cmd/internal/container/pid1/testimony"
)

// ledger has the records of a guest, from its talks and from its console.
type ledger struct {
	entries []entry // the first of each kind and name
	known   map[testimony.Record]bool
	places  map[testimony.Place]bool
}

type entry struct {
	testimony.Record
	heard time.Time
}

var errMissing = errors.New("its console has only a part of an assertion")

func (l *ledger) enter(at testimony.Place, r testimony.Record, now time.Time) {
	if l.places == nil {
		l.places, l.known = map[testimony.Place]bool{}, map[testimony.Record]bool{}
	}
	key := testimony.Record{Kind: r.Kind, Name: r.Name}
	if !l.known[key] {
		l.entries = append(l.entries, entry{r, now})
	}
	l.places[at], l.known[key] = true, true
}

func (l *ledger) has(kind testimony.Kind, name string) bool {
	return l.known[testimony.Record{Kind: kind, Name: name}]
}

func (l *ledger) of(kind testimony.Kind) (found []entry) {
	for _, e := range l.entries {
		if e.Kind == kind {
			found = append(found, e)
		}
	}
	return found
}

// salvage enters the records on a console, and returns an error if one is missing. isWhole says of which boot a talk
// has brought all that count.
func (l *ledger) salvage(console []byte, isWhole func(boot uint32) bool, now time.Time) (err error) {
	var named []testimony.Place
	for f := range testimony.FramesIn(console) {
		switch {
		case f.Place == nil:
			err = errMissing
		case isWhole(f.Place.Boot):
		case f.Record != nil:
			l.enter(*f.Place, *f.Record, now)
			named = append(named, testimony.Place{Boot: f.Place.Boot, Index: max(f.Place.Index-1, 0)})
		default:
			named = append(named, *f.Place)
		}
	}
	if slices.ContainsFunc(named, func(at testimony.Place) bool { return !l.places[at] }) {
		return errMissing
	}
	return err
}
