package plan

import (
	"reflect"
	"slices"
	"testing"
)

var options = []Option{
	{Name: "staple", Role: Work, Weight: 4, Staple: true}, {Name: "work", Role: Work, Weight: 4, Reveals: true},
	{Name: "fault", Role: Fault, Weight: 2}, {Name: "rider", Role: Rider, Weight: 2},
	{Name: "solo", Role: Solo, Weight: 1},
}

func moves(seed uint64) (all []Move, off []string) {
	c := NewChooser(seed, options)
	for range 200 {
		all = append(all, c.Next())
	}
	return all, c.Off
}

func TestSeed_RepeatsItself(t *testing.T) {
	first, _ := moves(1)
	again, _ := moves(1)
	other, _ := moves(2)
	if !reflect.DeepEqual(first, again) || reflect.DeepEqual(first, other) {
		t.Error("the moves do not follow from the seed")
	}
	if !reflect.DeepEqual(Draw(1), Draw(1)) || reflect.DeepEqual(Draw(1), Draw(2)) {
		t.Error("the settings do not follow from the seed")
	}
}

func TestChooser_KeepsToRolesAndSwarm(t *testing.T) {
	seen, wasOff := map[string]bool{}, map[string]bool{}
	for seed := range uint64(50) {
		all, off := moves(seed)
		for _, m := range all {
			seen[m.String()] = true
			for _, name := range off {
				if wasOff[name] = true; m.Step == name || slices.Contains(m.Beside, name) {
					t.Fatalf("seed %d takes %q, although %s is off", seed, m, name)
				}
			}
		}
	}
	want := map[string]bool{"fault": true, "solo": true}
	for _, step := range []string{"staple", "work"} {
		for _, overlap := range []string{"", " + staple", " + work"} {
			for _, fault := range []string{"", " + fault", " + rider"} {
				want[step+overlap+fault] = true
			}
		}
	}
	if !reflect.DeepEqual(seen, want) {
		t.Errorf("moves: %v, want %v", seen, want)
	}
	if wasOff["staple"] || len(wasOff) != len(options)-1 {
		t.Errorf("switched off: %v, want all but the staple", wasOff)
	}
}
