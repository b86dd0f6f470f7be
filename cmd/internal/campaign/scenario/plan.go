package scenario

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/protocol/injection"
)

const (
	// MaxPlans limits the drawn plans of a campaign.
	MaxPlans = 1_000_000
	// MaxRepeat limits the trials of a plan.
	MaxRepeat = 1_000_000

	maxListed = 1000 // plans
	redraws   = 20   // of a fault that does not fit
	// slack is how much later than planned a fault may end. Drawn faults that exclude each other keep this distance.
	slack = 200 * time.Millisecond
)

// Plan is what is done to the guests in a trial. Its faults have seeds and no ranges.
type Plan struct {
	Number int // from 1
	Name   string
	Seed   uint64 // is handed to the commands
	Faults []Fault
	// Phased says that the cluster heals after the faults of each phase, and that the load goes on meanwhile.
	Phased bool
}

// Phases returns the faults by their phases, in order. There is at least one.
func (p Plan) Phases() [][]Fault {
	byPhase := map[int][]Fault{}
	for _, f := range p.Faults {
		phase := max(f.valid().Phase, 1)
		byPhase[phase] = append(byPhase[phase], f)
	}
	if len(byPhase) == 0 {
		return [][]Fault{nil}
	}
	var phases [][]Fault
	for _, phase := range slices.Sorted(maps.Keys(byPhase)) {
		phases = append(phases, byPhase[phase])
	}
	return phases
}

// HasPhases reports whether a fault names its phase.
func HasPhases(faults []Fault) bool {
	return slices.ContainsFunc(faults, func(f Fault) bool { return f.Get("phase") != "" })
}

// listedPlan is an entry of "plans".
type listedPlan struct {
	name   string
	seed   uint64 // 0: drawn
	faults []Listed
}

// Draw says how plans are drawn.
type Draw struct {
	Plans       int
	least, most int // faults in a plan
	from        []Listed
	Default     bool // the file has no menu, and File.Fit makes one
	line        int
}

// Plans returns the number of plans.
func (f *File) Plans() int { return max(len(f.listed)+f.Draw.Plans, f.ControlPlan()) }

// ControlPlan returns the number of the control, or 0. It comes last, so that it changes no other plan.
func (f *File) ControlPlan() int {
	if !f.Control {
		return 0
	}
	return len(f.listed) + f.Draw.Plans + 1
}

// Draws reports whether the file has a menu of faults.
func (f *File) Draws() bool { return len(f.Draw.from) > 0 }

// Faults returns all faults that the file lists, in plans or in the menu.
func (f *File) Faults() (all []Listed) {
	for _, p := range f.listed {
		all = append(all, p.faults...)
	}
	return append(all, f.Draw.from...)
}

// Plan returns a plan for a cluster with these guests. It depends only on them, the file, its seed and the number.
func (f *File) Plan(number int, guests []string) Plan {
	d := f.drawing(number, guests)
	p := Plan{Number: number, Seed: d.seed()}
	switch {
	case number <= len(f.listed):
		l := f.listed[number-1]
		p.Name, p.Seed = cmp.Or(l.name, fmt.Sprint("plan ", number)), cmp.Or(l.seed, p.Seed)
		for _, listed := range l.faults {
			p.Faults = append(p.Faults, d.fix(listed.Fault))
		}
	case number == f.ControlPlan():
		p.Name = "control"
	default:
		p.Name, p.Faults = fmt.Sprint("drawn ", number-len(f.listed)), d.faults(f.Draw)
	}
	p.Phased = HasPhases(p.Faults)
	return p
}

func (f *File) drawing(number int, guests []string) drawing {
	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], f.Seed)
	binary.LittleEndian.PutUint64(key[8:], uint64(number))
	return drawing{Rand: rand.New(rand.NewChaCha8(key)), guests: slices.Sorted(slices.Values(guests))}
}

func (d drawing) faults(of Draw) (faults []Fault) {
	want := of.least + d.IntN(of.most-of.least+1)
	for tries := 0; len(faults) < want && tries < want*redraws; tries++ {
		next := d.fix(of.from[d.IntN(len(of.from))].Fault)
		if !slices.ContainsFunc(faults, func(other Fault) bool {
			return d.collide(next, other) || of.Default && hides(next, other)
		}) {
			faults = append(faults, next)
		}
	}
	slices.SortStableFunc(faults, func(a, b Fault) int {
		return cmp.Or(cmp.Compare(a.valid().Phase, b.valid().Phase), cmp.Compare(a.valid().At, b.valid().At))
	})
	return faults
}

// valid is Strike for a fault that has been checked.
func (f Fault) valid() Strike {
	s, _ := f.Strike()
	return s
}

type drawing struct {
	*rand.Rand
	guests []string
}

// seed returns a seed that any shell and any reader of JSON can handle.
func (d drawing) seed() uint64 { return 1 + d.Uint64N(math.MaxInt32) }

// fix makes all choices that need no running cluster, so that a fault stays the same when others are removed.
func (d drawing) fix(listed Fault) Fault {
	f := listed.settle(func(key string, s span) int64 {
		if n := s.draw(d.Rand); n != 0 || key != "step" {
			return n
		}
		return s.most
	})
	for _, key := range []string{"guests", "to", "on"} {
		t, err := ParseTarget(f.Get(key))
		if err != nil || !t.Any {
			continue
		}
		t.Any = false
		choice := t.fixed(d.guests, 0)
		if others := without(choice, []string{f.Get("guests")}); key == "to" && len(others) > 0 {
			choice = others
		}
		if len(choice) > 0 {
			f = f.with(key, choice[d.IntN(len(choice))])
		}
	}
	return f.with("seed", cmp.Or(f.Get("seed"), strconv.FormatUint(d.seed(), 10)))
}

// collide reports whether a node might refuse one fault because of the other: both act on a guest, or on its disks, at
// the same time.
func (d drawing) collide(f, g Fault) bool {
	a, b := f.valid(), g.valid()
	if place := injection.PlaceOf(a.Fault); place == injection.Wire || place != injection.PlaceOf(b.Fault) {
		return false
	}
	if a.Guests == nil || b.Guests == nil || max(a.Phase, 1) != max(b.Phase, 1) { // commands on the host have no guests
		return false
	}
	if a.When == nil && b.When == nil && (a.At > b.At+b.Lasts()+slack || b.At > a.At+a.Lasts()+slack) {
		return false
	}
	these := a.Guests.Candidates(d.guests)
	return len(without(these, b.Guests.Candidates(d.guests))) < len(these)
}

// Texts returns each fault as a line.
func (p Plan) Texts() []string {
	texts := []string{}
	for _, f := range p.Faults {
		texts = append(texts, f.String())
	}
	return texts
}

var plainForm = regexp.MustCompile(`^\w([\w .%+-]*[\w%])?$`)

// YAML returns the plan as an entry of "plans".
func (p Plan) YAML() string {
	quoted := func(s string) string {
		if plainForm.MatchString(s) && !strings.EqualFold(s, "null") {
			return s
		}
		return strconv.Quote(s) // YAML has the escapes of Go
	}
	var b strings.Builder
	fmt.Fprintf(&b, "- name: %s\n  seed: %d\n", quoted(p.Name), p.Seed)
	if len(p.Faults) > 0 {
		b.WriteString("  faults:\n")
	}
	for _, f := range p.Faults {
		var pairs []string
		for _, s := range f {
			pairs = append(pairs, s.Key+": "+quoted(s.Value))
		}
		fmt.Fprintf(&b, "    - {%s}\n", strings.Join(pairs, ", "))
	}
	return b.String()
}

func (p *parser) plans(of entry) (plans []listedPlan) {
	for _, item := range p.items(of, "a plan", maxListed) {
		f := p.fields(item, "name seed faults")
		plans = append(plans, listedPlan{
			name: strings.Join(strings.Fields(p.text(f["name"])), " "), seed: p.seed(f["seed"], 0),
			faults: p.faults(f["faults"]),
		})
	}
	return plans
}

func (p *parser) seed(e entry, otherwise uint64) uint64 {
	return uint64(p.number(e, int(otherwise), 1, math.MaxInt))
}

func (p *parser) draw(of entry) (d Draw) {
	if !of.Given() {
		return d
	}
	before, f := p.Count, p.fields(of, "plans faults from")
	d = Draw{Plans: 100, least: 1, most: 1, from: p.faults(f["from"]), Default: !f["from"].Given(), line: of.Line}
	if d.Default {
		d.Plans, d.least, d.most = defaultPlans, 2, 3
	}
	d.Plans = p.number(f["plans"], d.Plans, 0, MaxPlans)
	usual := [2]int{d.least, d.most}
	ends := parsed(&p.reader, f["faults"], p.text(f["faults"]), usual, func(s string) (ends [2]int, err error) {
		least, most, ranged := strings.Cut(s, "..")
		if !ranged {
			most = least
		}
		if ends[0], err = parseNumber(least, 1, MaxFaults); err == nil {
			ends[1], err = parseNumber(most, ends[0], MaxFaults)
		}
		return ends, err
	})
	if d.least, d.most = ends[0], ends[1]; len(d.from) == 0 && !d.Default && p.Count == before {
		p.problem(of.Line, `draw needs "from", a list of faults`)
	}
	return d
}
