package harness

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/container/pid1/testimony"
)

func commandsIn(g *guest, names string) (all []command) {
	for name := range strings.FieldsSeq(names) {
		all = append(all, command{testimony.Command(name), g})
	}
	return all
}

// proceed has a guest start what it was told to, and end some of what runs.
func proceed(g *guest, random *rand.Rand, now time.Time) {
	s := testimony.Status{Done: g.orders, Runs: map[testimony.Command]testimony.Tally{}}
	for _, c := range slices.Sorted(maps.Keys(g.status.Runs)) {
		if s.Runs[c] = g.status.Runs[c]; s.Runs[c].Running > 0 && random.IntN(3) == 0 {
			s.Runs[c] = s.Runs[c].Plus(testimony.Tally{Running: -1, Ended: 1})
		}
	}
	for _, o := range g.talk.unsent {
		s.Runs[o.Start] = s.Runs[o.Start].Plus(testimony.Tally{Running: 1})
	}
	g.talk.unsent = nil
	g.hear(g.talk, s, now)
}

func TestScript_KeepsTheRulesOfThePrefixes(t *testing.T) {
	drawn, mostAtOnce := map[string]bool{}, 0
	for seed := range uint64(100) {
		guests, random, now := []*guest{newGuest("a"), newGuest("b")}, rand.New(rand.NewPCG(seed, 1)), time.Now()
		for _, g := range guests {
			g.hear(&talk{}, testimony.Status{}, now)
		}
		s := drawScript(slices.Concat(
			commandsIn(guests[0], "x/parallel_driver_p x/serial_driver_s x/singleton_driver_o x/finally_f y/anytime_a"),
			commandsIn(guests[1], "x/parallel_driver_p x/anytime_a x/eventually_e")), seed)
		drawn[s.String()] = true
		of := func(r testimony.Role) testimony.Tally { return tally(withRole(r), guests...) }
		for range 200 {
			now = now.Add(100 * time.Millisecond)
			s.advance(guests, 2, now)
			proceed(pick(random, guests), random, now)
			drivers := tally(testimony.Command.Drives, guests...)
			if of(testimony.Serial).Running > 0 && drivers.Running > 1 || s.singleton.in != nil && drivers.Begun() != 1 {
				t.Fatalf("seed %d: %s has the drivers %+v", seed, s, drivers)
			}
			mostAtOnce = max(mostAtOnce, drivers.Running)
		}
		if len(s.drivers) > 0 && (of(testimony.Serial).Ended < 2 || of(testimony.Singleton).Begun() > 0) ||
			of(testimony.Anytime).Ended < 2 || tally(inTemplate(s.template), guests...) != tally(isLoad, guests...) {
			t.Fatalf("seed %d: %s has run too little, or what is not its own", seed, s)
		}
	}
	if len(drawn) != 5 || mostAtOnce != 4 {
		t.Errorf("%d drivers at once, in the scripts %v", mostAtOnce, drawn)
	}
}

func TestHear_CountsOnlyThisTrialAcrossBoots(t *testing.T) {
	c := commandsIn(newGuest("a"), "x/parallel_driver_p")[0]
	hear := func(boot uint32, n testimony.Tally) {
		s := testimony.Status{Boot: boot, Runs: map[testimony.Command]testimony.Tally{c.Command: n}}
		c.in.hear(&talk{}, s, time.Now())
	}
	hear(1, testimony.Tally{Running: 2, Ended: 9})
	c.start() // which is lost with its talk
	hear(1, testimony.Tally{Running: 1, Ended: 10})
	c.start()
	hear(2, testimony.Tally{})
	if got := c.tally(); got != (testimony.Tally{Ended: 1, Killed: 2}) || !c.in.booted {
		t.Errorf("%+v", got)
	}
}

func TestUsable(t *testing.T) {
	all := commandsIn(nil, "x/serial_driver_s y/first_f")
	for template, want := range map[string]string{"": `"y" has neither`, "z": "only x, y"} {
		if _, err := usable(all, template); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", template, err, want)
		}
	}
	if got, err := usable(all, "x"); !slices.Equal(got, all[:1]) {
		t.Errorf("%v, %v", got, err)
	}
}
