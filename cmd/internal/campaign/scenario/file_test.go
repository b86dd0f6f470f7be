package scenario_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/internal/yamlwalk"
	"fermata/protocol/fault"
)

var guests = []string{"a", "b", "c"}

const checks = "checks: [{host: 'true'}]\n"

func parse(t *testing.T, text string) *scenario.File {
	t.Helper()
	f, err := scenario.Parse(scenario.Source{Path: "f.yaml", Dir: "/", Text: text})
	if err == nil {
		err = f.CheckGuests(guests)
	}
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// load does all that can be done with a file without a coordinator.
func load(path string, vars map[string]string) (*scenario.File, error) {
	src, err := scenario.Read(path, vars)
	if err != nil {
		return nil, err
	}
	f, err := scenario.Parse(src)
	switch {
	case err != nil:
		return nil, err
	case f.HasSpec():
		_, _, err = f.ReadSpec(os.Getenv)
	default:
		err = f.CheckGuests(guests)
	}
	return f, err
}

func write(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

const inline = "spec:\n  name: x\n  guests:\n    - {name: a, memory: 16MiB, kernel: /k}\n"

func TestMistakes_AreNamedWithTheirLine(t *testing.T) {
	faults := func(f string) string { return "plans:\n  - faults:\n      - " + f }
	dir := t.TempDir()
	for text, want := range map[string]string{
		"chekcs: []":                               `2: unknown key "chekcs" (did you mean checks?)`,
		"seed: 1\nseed: 2":                         "3: seed: given twice, first on line 2",
		"seed: 0":                                  "2: seed: 0 is not between 1",
		"load:\n\t- run: x":                        "3: not YAML",
		"duration: 10":                             "2: duration: \"10\" is not a duration; add a unit",
		"duration: load":                           "2: duration: there is no load",
		"---\nseed: 1":                             "2: a second document",
		"checkpoint: sim":                          "2: checkpoint: checkpoint \"sim\": want CLUSTER@EPOCH",
		"checkpoint: s@1\nready: [{wait: 1s}]":     `3: "ready" cannot be combined`,
		"vars: {1x: y}":                            "2: vars: a name has",
		"load: x":                                  "2: load: want a list",
		"load:\n  - ls":                            "3: load[0]: want keys with values",
		"load:\n  - {name: x}":                     "3: a step does nothing",
		"load:\n  - {run: x, host: y}":             "3: a step can do only one",
		"load:\n  - {host: x, in: a}":              `3: a step with "host"`,
		"load:\n  - {run: echo a, b}":              "3: b has no value",
		"load:\n  - run: [ -f x ]":                 "3: load[0].run: want a single value",
		"load:\n  - run: ! grep x y":               "3: run is empty or begins with !",
		"load:\n  - run: &r ! grep x y":            "3: run is empty or begins with !",
		"vars:\n  c: ! grep x y":                   "3: c begins with !",
		"load:\n  - {type: x, forbid: y}":          `3: a step with "type" and "forbid" needs "expect"`,
		"load:\n  - {type: x, check: yes}":         "3: a check or probe needs",
		"load:\n  - expect: '('":                   "3: expect: error parsing regexp",
		"load:\n  - run: x\n    in: d":             `4: in: there is no guest or probe "d"`,
		"load:\n  - {run: x, in: not all}":         `3: in: "not all" selects no guest`,
		"load:\n  - {run: x, in: match}":           "3: in: only",
		"heal:\n  - {run: x, at: 1s}":              `3: heal[0]: unknown key "at"`,
		"probes:\n  a: {run: x}":                   "3: probe a has the name of a guest",
		"probes:\n  any: {run: x}":                 `3: "any" cannot be the name`,
		"probes:\n  p: {run: x, in: p}":            "3: in: a probe cannot use a probe",
		"draw: {plans: 3, from: []}":               `2: draw needs "from"`,
		"draw:\n  faults: 3..1":                    "3: faults: 1 is not between 3 and 64",
		faults("{for: 1s}"):                        `4: a fault needs "kind"`,
		faults("{kind: partiton}"):                 "did you mean partition?",
		faults("{kind: kill, for: 1s}"):            `4: kill needs "guests"`,
		faults("kind: drop\n        fro: 1s"):      `5: plans[0].faults[0]: unknown key "fro"`,
		faults("kind: drop\n        for: 2s..1s"):  `5: for: "2s..1s" is no range`,
		faults("kind: drop\n        for: 0s..1s"):  `5: for: "0s" is zero`,
		faults("{kind: drop, for: 1s..25h}"):       "4: drop: no time may be longer",
		faults("{kind: drop, for: 1s, on: a}"):     `4: "on" needs "when"`,
		faults("{kind: drop, for: 1s, when: x}"):   `4: "when" waits only`,
		faults("{kind: reset, guests: match}"):     "4: guests: only",
		faults("{kind: reset, guests: [a, lead]}"): `4: guests: there is no guest or probe "lead"`,

		faults("{kind: power-cut, guests: a, for: 1s..3s, after: 0s..2s}"): `4: power-cut: "after" is part of "for"`,

		"spec: missing.yaml": "2: spec: open ",
		strings.Replace(inline, "16MiB", "much", 1) + "seed: 1":            "5: guests[0].memory",
		"name: &m much\n" + strings.Replace(inline, "16MiB", "*m", 1):      "3: guests[0].memory",
		inline + "load: [{run: x}]":                                        `6: "run" needs a login, but guest a`,
		inline + faults("{kind: drop, for: 1s, network: wan}"):             `8: network: the cluster has no network "wan"`,
		inline + faults("{kind: disk-error, guests: a, for: 1s, disk: x}"): `8: disk: no guest has a disk "x"`,
	} {
		for _, end := range []string{"\n", "\r\n", "\r"} {
			file := strings.ReplaceAll(checks+text+"\n", "\n", end)
			_, err := load(write(t, dir, "f.yaml", file), nil)
			if fault.ClassOf(err) != fault.Invalid || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%q\n\terror %v\n\twant %s", file, err, want)
			}
		}
	}
}

func TestParse_StepsAndFaultsInherit(t *testing.T) {
	f := parse(t, `
checks: [&c {host: 'true', timeout: 5s}, {<<: *c, host: ls}]
plans:
  - faults: &f {kind: drop, for: 1s, guests: a, to: b, one-way: true}
  - faults: {one_way: false, <<: *f}
`)
	if c, l := f.Checks[1], f.Faults()[1]; c.Host != "ls" || c.Timeout != 5*time.Second || l.Get("one-way") != "false" {
		t.Errorf("check %+v, fault %s", c, l)
	}
}

func TestReadSpec_FindsItAnywhereInTheCampaign(t *testing.T) {
	const guest = "{name: a, memory: 16MiB, kernel: /k}"
	for _, text := range []string{
		strings.ReplaceAll(checks+inline+"seed: 1\n", "\n", "\r"),
		checks + "vars: {G: '" + guest + "'}\nspec: {name: x, guests: [$G]}",
		checks + "vars: {M: &m 16MiB, K: /k}\n" + strings.NewReplacer("16MiB", "*m", "/k", "$K").Replace(inline),
		"{name: café, spec: {name: x, guests: [" + guest + "]}, " + checks + "}",
		checks + "spec:\n  name: x\n  networks: [&n {name: lan}]\n  guests: [" + guest + "]\n<<: *n",
	} {
		s, _, err := parse(t, text).ReadSpec(os.Getenv)
		if err != nil || s.Guests[0].MemoryBytes != 16<<20 || s.Guests[0].Kernel != "/k" {
			t.Errorf("%q: %+v, %v", text, s, err)
		}
	}
}

func TestRead_KeepsBlockScalars(t *testing.T) {
	const script = "#!/bin/sh\n  echo a\u00a0: b\n  \u3000c\u00a0\n"
	block := "\n          " + strings.ReplaceAll(script, "\n", "\n          ") + "\n"
	for _, c := range [][2]string{{"|", "16MiB"}, {"|", "*m"}, {">", "*m"}} { // an alias makes Parse write the text anew
		text := "vars: {M: &m 16MiB}\nchecks:\n  - host: |" + block + "spec:\n  name: x\n  guests:\n    - name: a\n" +
			"      memory: " + c[1] + "\n      kernel: /k\n      cloud_init:\n        user_data: " + c[0] + block
		f, err := load(write(t, t.TempDir(), "f.yaml", text), nil)
		if err != nil {
			t.Fatal(err)
		}
		s, _, err := f.ReadSpec(os.Getenv)
		if err != nil {
			t.Fatal(err)
		}
		if got := s.Guests[0].CloudInit.UserData; got != script || f.Checks[0].Host != script {
			t.Errorf("%v: user data %q, command %q", c, got, f.Checks[0].Host)
		}
	}
}

func TestMistakes_ComeTogetherAndInOrder(t *testing.T) {
	_, err := scenario.Parse(scenario.Source{Path: "f", Text: "confirm: x\nload: y\n\"\\e[2J\": z\n" + checks})
	listed, ok := errors.AsType[*yamlwalk.Problems](err)
	if !ok {
		t.Fatal(err)
	}
	problems := listed.List
	if len(problems) != 3 || problems[0].Line != 1 || problems[2].Line != 3 || strings.Contains(err.Error(), "\x1b") {
		t.Errorf("error %q", err)
	}
}

func TestRead_RefusesAHugeFile(t *testing.T) {
	if _, err := scenario.Read("/dev/zero", nil); fault.ClassOf(err) != fault.Invalid {
		t.Errorf("error %v", err)
	}
}

func TestRead_TakesAFileAsPeopleTypeIt(t *testing.T) {
	text := inline + "duration: 2 sec\nchecks:\n  host: &same 'true'\nheal:\n\u00a0\u00a0- host: *same\n" +
		"plans:\n  - faults: {kind: Power Cut, guests: [a], for: 1 min}\n"
	f, err := load(write(t, t.TempDir(), "f.yaml", "\ufeff"+strings.ReplaceAll(text, "\n", "\r\n")), nil)
	if err != nil {
		t.Fatal(err)
	}
	s, err := f.Plan(1, guests).Faults[0].Strike()
	if err != nil || f.Duration != 2*time.Second || f.Heal[0].Host != "true" || len(f.Checks) != 1 ||
		s.Fault.GetKind() != "power-cut" || s.Lasts() != time.Minute {
		t.Errorf("%+v, %+v, %v", f, s, err)
	}
}

func TestVariables_AreReplacedInValuesAndTheSpecification(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, "s.yaml", "name: x\nguests:\n  - {name: a, memory: 16MiB, kernel: k, cmdline: 'bug=${BUG}'}\n")
	path := write(t, dir, "f.yaml", "vars: {BUG: none, N: 3}\nspec: s.yaml\nrepeat: $N\nchecks:\n"+
		"  - host: echo $BUG ${BUG}s $BUGS $HOME\n")
	f, err := load(path, map[string]string{"BUG": "late"})
	if err != nil {
		t.Fatal(err)
	}
	s, _, err := f.ReadSpec(os.Getenv)
	if err != nil {
		t.Fatal(err)
	}
	if g := s.Guests[0]; g.Cmdline != "bug=late" || g.Kernel != filepath.Join(dir, "k") || f.Repeat != 3 ||
		f.Checks[0].Host != "echo late lates $BUGS $HOME" {
		t.Errorf("guest %+v, repeat %d, check %q", g, f.Repeat, f.Checks[0].Host)
	}
	if _, err := load(path, map[string]string{"BUGG": "x"}); !strings.Contains(fmt.Sprint(err), "did you mean BUG?") {
		t.Errorf("error %v", err)
	}
}

func TestTarget_Resolve(t *testing.T) {
	for text, want := range map[string]string{
		"c, a": "c a", "all": "a b c", "not leader": "a c", "leader,b,a": "b a", "any not a leader": "c",
	} {
		target, err := scenario.ParseTarget(text)
		if err == nil {
			target, err = scenario.ParseTarget(target.String())
		}
		if err != nil {
			t.Fatal(err)
		}
		got, err := target.Resolve(guests, 1, func(string) ([]string, error) { return []string{"b"}, nil })
		if err != nil || !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s: %v, %v; want %s", text, got, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(checks + inline + menu)
	f.Add("{spec: {name: x}, checks: &a [*a]}")
	f.Fuzz(func(_ *testing.T, text string) {
		file, err := scenario.Parse(scenario.Source{Path: "f", Dir: "/", Text: text})
		if err != nil || file.Plans() == 0 {
			return
		}
		for _, fault := range file.Plan(file.Plans(), guests).Faults {
			fault.Simpler(guests)
		}
	})
}
