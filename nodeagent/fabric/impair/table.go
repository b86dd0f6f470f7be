package impair

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// MaxRules bounds the rules of a table. Every frame passes each of them.
const MaxRules = 1024

// Status says what a rule has done.
type Status struct {
	Active   bool
	Hits     uint64 // frames on which it has had an effect
	Overflow uint64 // frames that were dropped, because too many waited
}

// Report is a Status with the hits by guest. Each counts for both ends of its link.
type Report struct {
	Status
	Guests map[string]uint64
}

// Summary returns the Status of a report, or nil if there is none.
func (r *Report) Summary() *Status {
	if r == nil {
		return nil
	}
	return &r.Status
}

// Table holds the rules of a cluster. A rule ends at its deadline, but stays in the table until End is called. The zero
// value is an empty table.
//
// Concurrency: safe for use by several goroutines.
type Table struct {
	active atomic.Bool // a rule was active when expire last ran; changes under mu

	mu      sync.Mutex
	stages  []*stage // guarded by mu; oldest first
	begun   uint64   // guarded by mu; number of the newest stage
	endings uint64   // guarded by mu; changes whenever a rule ends
}

// stage is a rule in a table. All fields are guarded by Table.mu.
type stage struct {
	RuleState
	scope scope
}

// RuleState is a rule with all that it has counted.
type RuleState struct {
	Rule   Rule
	Number uint64 // in the order in which rules began, from 1
	Until  Time
	Status Status
	Links  map[Link]*Progress // only those that have carried a frame
}

// Progress is the state of a rule on one link.
type Progress struct {
	Seed          uint64
	Matched, Hits uint64   // frames; the rule has chosen the latter
	Effects       uint64   // as Status.Hits
	BusyUntil     Time     // Throttle: when the last frame will have passed
	Fragmented    []uint32 // IDs of matching datagrams whose last fragment has not come yet
}

// Active reports whether a rule may be active. It costs one atomic load.
func (t *Table) Active() bool { return t.active.Load() }

// Check returns the error that Begin would return.
func (t *Table) Check(r Rule) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.check(&r)
}

func (t *Table) check(r *Rule) error {
	if len(t.stages) >= MaxRules && t.index(r.ID) < 0 {
		return fmt.Errorf("%w: the cluster has %d on the wire already", ErrRefused, MaxRules)
	}
	return r.check()
}

// Begin adds a rule, unless the table has one with its ID.
//
// On error ErrRefused: the table is unchanged.
func (t *Table) Begin(now Time, r Rule) error {
	s := &stage{scope: scopeOf(&r), RuleState: RuleState{
		Rule: r, Until: now + r.For, Status: Status{Active: true}, Links: map[Link]*Progress{},
	}}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.check(&r); err != nil || t.index(r.ID) >= 0 {
		return err
	}
	t.begun++
	s.Number = t.begun
	t.stages = append(t.stages, s)
	t.expire(now)
	return nil
}

// Read returns the status of a rule, or nil if the table does not have it.
func (t *Table) Read(now Time, id string) *Status { return t.Report(now, id, false).Summary() }

// End ends and removes a rule. It returns its last status, or nil if the table does not have it. The caller must then
// call Advance on all lines.
func (t *Table) End(now Time, id string) *Status { return t.Report(now, id, true).Summary() }

// Report is Read or, with end, End. It says more than they do.
func (t *Table) Report(now Time, id string, end bool) *Report {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := t.index(id)
	if i < 0 {
		return nil
	}
	s := t.stages[i]
	if end {
		s.Until = now
	}
	if t.expire(now); end {
		t.stages = slices.Delete(t.stages, i, i+1)
	}
	r := &Report{Status: s.Status, Guests: map[string]uint64{}}
	for link, p := range s.Links {
		if p.Effects > 0 {
			r.Guests[link.From] += p.Effects
			r.Guests[link.To] += p.Effects
		}
	}
	return r
}

// Expire ends all rules as if their time were up. The caller must then call Advance on all lines.
func (t *Table) Expire(now Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.stages {
		s.Until = now
	}
	t.expire(now)
}

func (t *Table) index(id string) int {
	return slices.IndexFunc(t.stages, func(s *stage) bool { return s.Rule.ID == id })
}

// expire ends the rules whose time is up.
//
// Preconditions: mu is held.
func (t *Table) expire(now Time) {
	active := false
	for _, s := range t.stages {
		if s.Status.Active && now >= s.Until {
			s.Status.Active = false
			t.endings++
		}
		active = active || s.Status.Active
	}
	t.active.Store(active)
}

// progress returns the state of the rule on a link.
func (s *stage) progress(l Link) *Progress {
	p := s.Links[l]
	if p == nil {
		sum := sha256.Sum256(fmt.Appendf(nil, "%d %q %q", s.Rule.Seed, l.From, l.To))
		p = &Progress{Seed: binary.LittleEndian.Uint64(sum[:])}
		s.Links[l] = p
	}
	return p
}

// choose counts a matching frame, and reports whether the rule selects it.
func (p *Progress) choose(r *Rule) bool {
	p.Matched++
	if p.Matched <= r.Skip || r.Count > 0 && p.Hits >= r.Count {
		return false
	}
	return r.Probability == 0 || float64(p.random(forChoice)>>11) < r.Probability*(1<<53)
}

// The random numbers that each matching frame has.
const (
	forChoice = iota
	forEffect // the jitter, or the bit to flip
	perFrame
)

// random returns a random number of the newest matching frame. The generator is SplitMix64 (Steele, Lea and Flood,
// OOPSLA 2014), which can compute any of its numbers directly and so needs no state.
func (p *Progress) random(purpose uint64) uint64 {
	z := p.Seed + (p.Matched*perFrame+purpose)*0x9e3779b97f4a7c15
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}
