package scenario_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fermata/cmd/internal/campaign/scenario"
)

const menu = `probes: {leader: {host: echo a}}
duration: 1s
draw:
  plans: 300
  faults: 1..3
  from:
    - {kind: kill, guests: any, at: 0s..2s, for: 100ms..1s}
    - {kind: drop, guests: any, to: any, probability: 10%..0.9, for: 1s, when: 'a, "b": \d..'}
    - {kind: clock, guests: any not leader, step: -2ms..2ms, at: 5s}
    - {kind: bandwidth, rate: 1KiB..1MiB, for: 1s}
`

func TestPlans_DependOnlyOnTheSeed(t *testing.T) {
	f, again, other := parse(t, checks+menu), parse(t, checks+menu), parse(t, checks+menu+"seed: 2")
	again.Draw.Plans = 1000
	for number := 1; number <= 50; number++ {
		p := f.Plan(number, guests)
		if diff := cmp.Diff(p, again.Plan(number, []string{"c", "a", "b"})); diff != "" {
			t.Fatal(diff)
		}
		if p.Seed == other.Plan(number, guests).Seed || p.Seed == f.Plan(number+1, guests).Seed {
			t.Fatalf("plan %d shares its seed", number)
		}
	}
}

func TestPlans_UseTheWholeMenuAndStayInIt(t *testing.T) {
	f := parse(t, checks+menu)
	killed, sizes := map[string]bool{}, map[int]bool{}
	for number := 1; number <= f.Plans(); number++ {
		p := f.Plan(number, guests)
		sizes[len(p.Faults)] = true
		down := map[string]time.Duration{} // until when
		for _, fault := range p.Faults {
			s, err := fault.Strike()
			if err != nil || s.Fault.GetSeed() == 0 {
				t.Fatalf("%v: %v", fault, err)
			}
			switch guest, share := fault.Get("guests"), s.Fault.GetProbability(); s.Fault.GetKind() {
			case "kill":
				if s.At > 2*time.Second || s.At < down[guest] || s.Lasts() < 100*time.Millisecond || s.Lasts() > time.Second {
					t.Errorf("plan %v", p.Texts())
				}
				killed[guest], down[guest] = true, s.At+s.Lasts()
			case "drop":
				if guest == fault.Get("to") || share < 0.1 || share > 0.9 {
					t.Errorf("fault %v", fault)
				}
			}
		}
	}
	if !cmp.Equal(killed, map[string]bool{"a": true, "b": true, "c": true}) || len(sizes) != 3 {
		t.Errorf("killed %v in plans of sizes %v", killed, sizes)
	}
}

func TestPlan_YAMLGivesTheSamePlan(t *testing.T) {
	f := parse(t, checks+menu)
	for number := 1; number <= 30; number++ {
		p := f.Plan(number, guests)
		listed := parse(t, checks+menu+"plans:\n"+p.YAML()).Plan(1, guests)
		if listed.Number = number; !cmp.Equal(p, listed) {
			t.Fatal(cmp.Diff(p, listed))
		}
	}
}

func only(t *testing.T, fault string) scenario.Fault {
	t.Helper()
	return parse(t, checks+menu+"plans: [{faults: [{"+fault+"}]}]").Plan(1, guests).Faults[0]
}

func TestSimpler(t *testing.T) {
	for fault, want := range map[string][]string{
		"kind: pause, guests: leader, for: 1s, at: 1s": {
			"pause guests=leader for=500ms at=1s", "pause guests=leader for=500ms at=1.5s",
		},
		"kind: flip, guests: not b, count: 5": {
			"flip guests=\"not b\" count=2", "flip guests=a count=5", "flip guests=c count=5",
		},
		"kind: partition, guests: a, for: 10ms": {
			"partition guests=a for=10ms to=b", "partition guests=a for=10ms to=c",
		},
		"kind: partition, shape: halves, for: 19ms":         nil,
		"kind: power-cut, guests: a, for: 1s, after: 600ms": {"power-cut guests=a for=1s after=300ms"},
		"kind: delay, guests: a, to: b, for: 10ms, delay: 1s, probability: 0.5": {
			"delay guests=a to=b for=10ms delay=500ms probability=0.5",
			"delay guests=a to=b for=10ms delay=1s probability=0.25",
		},
	} {
		if got := (scenario.Plan{Faults: only(t, fault).Simpler(guests)}).Texts(); !slices.Equal(got, want) {
			t.Errorf("%s:\n%s", fault, strings.Join(got, "\n"))
		}
	}
}

func TestSimpler_RunsOut(t *testing.T) {
	seen := map[string]bool{}
	var follow func(f scenario.Fault, depth int)
	follow = func(f scenario.Fault, depth int) {
		if depth > 10 {
			t.Fatalf("%v is still being simplified", f)
		}
		for _, simpler := range f.Simpler(guests) {
			seen[simpler.String()] = true
			follow(simpler, depth+1)
		}
	}
	if follow(only(t, "kind: drop, for: 20ms, count: 2"), 0); !seen["drop for=10ms count=1 guests=a to=b"] {
		t.Errorf("only %v", seen)
	}
}
