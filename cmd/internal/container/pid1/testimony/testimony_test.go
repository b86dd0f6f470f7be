package testimony

import (
	"fmt"
	"slices"
	"testing"

	"fermata/protocol/text"
)

func TestOfLine(t *testing.T) {
	line := func(kind string, hit, mustHit, condition any) string {
		return fmt.Sprintf(`{"antithesis_assert":{"message":"m","assert_type":%q,"hit":%v,"must_hit":%v,"condition":%v}}`,
			kind, hit, mustHit, condition)
	}
	for want, lines := range map[Kind][]string{
		Held:  {line("always", true, true, true), line("always", true, false, true)},
		Owed:  {line("always", false, true, false)},
		Shown: {line("sometimes", true, true, true), line("reachability", true, true, false)},
		SetUp: {`{"antithesis_setup":{"status":"complete","details":null}}`},
		Violated: {
			line("always", true, true, `false,"details":{"\"NaN":[NaN,-Infinity]}`),
			line("always", true, true, false), line("always", true, false, false),
			line("reachability", true, false, false), line("reachability", true, false, true),
		},
		Asked: {
			line("sometimes", true, true, false), line("sometimes", false, true, true),
			line("reachability", false, true, true),
		},
		Doubt: {
			`{"assert_type":"always"}`, `{"antithesis_assertion":{"assert_type":"always"}}`,
			"{", "[]", line("often", true, true, true), line("always", "null", true, false),
			line("always", true, true, "null"), line("always", true, true, `"false"`),
			line("always", true, true, true) + line("always", true, true, false),
		},
		"": {" ", `{"event":{"n":1}}`, line("always", false, false, false), line("reachability", false, false, false)},
	} {
		for _, l := range lines {
			if r, matters := OfLine([]byte(l)); matters != (want != "") || matters && r.Kind != want {
				t.Errorf("%s: %+v, %v, want %q", l, r, matters, want)
			}
		}
	}
}

func TestCommand_Misnamed(t *testing.T) {
	for c, want := range map[Command]bool{
		"t/eventually-check.sh": true, "t/Finally_x": true, "t/parallel_driver.py": true, "t/serial-driver-a": true,
		"t/eventually_check": false, "t/firstboot": false, "t/helper_first": false, "helper_t/first-x": false,
	} {
		if c.Misnamed() != want {
			t.Errorf("%s: want %t", c, want)
		}
	}
}

func TestFrames_AreHiddenFromPatterns(t *testing.T) {
	frames := Frames(Place{1, 2}, Record{Kind: Violated, Name: "no panic\n\a\x1b"})
	if shown := new(text.Filter).Append(nil, fmt.Appendf(nil, "sa%sved\n", frames)); string(shown) != "saved\n" {
		t.Errorf("%q", shown)
	}
}

// Whatever precedes a record on a console, and whatever line it comes from, it arrives.
func FuzzFrames(f *testing.F) {
	f.Add([]byte(opening+"00000001 2 e3"), []byte(`{"antithesis_assert":{"hit":true,"location":{"file":"f"}}}`))
	f.Fuzz(func(t *testing.T, noise, line []byte) {
		r, _ := OfLine(line)
		at := Place{Boot: 7, Index: len(line)}
		all := slices.Collect(FramesIn(slices.Concat(noise, Frames(at, r))))
		if got := all[len(all)-2]; *got.Place != at || got.Record.Kind != r.Kind || got.Record.Name != r.Name {
			t.Errorf("%+v at %v, want %+v", got.Record, got.Place, r)
		}
	})
}
