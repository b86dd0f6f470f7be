package scenario_test

import (
	"strings"
	"testing"
)

func TestParse_WarnsOfTypographicQuotes(t *testing.T) {
	for line, want := range map[string]int{
		"load: [{expect: “ok”}]":                            1,
		"load: [{forbid: ‘panic’}]":                         1,
		"load: [{expect: '“ok”'}]":                          0,
		"load: [{expect: is “ok”}]":                         0,
		"draw: {from: [{kind: drop, for: 1s, when: „ok“}]}": 1,
	} {
		got := parse(t, checks+line+"\nduration: 1s").Warnings
		if len(got) != want || want > 0 && !strings.HasPrefix(got[0], "f.yaml:2: ") {
			t.Errorf("%s: %q, want %d warnings", line, got, want)
		}
	}
}

func TestParse_WarnsOfALoadThatNeedNotBeSeen(t *testing.T) {
	for line, want := range map[string]int{
		"load: [{type: work}]":                       1,
		"load: [{type: work, expect: done}]":         0,
		"load: [{type: work}]\nsometimes: [working]": 0,
	} {
		got := parse(t, checks+line+"\nduration: 1s").Warnings
		if len(got) != want || want > 0 && !strings.HasPrefix(got[0], "f.yaml:2: nothing proves") {
			t.Errorf("%s: %q, want %d warnings", line, got, want)
		}
	}
}
