// Package verdicts draws campaigns for the program ledger, and knows which verdicts their trials must get.
//
// The truth does not come from Fermata's results. A witness in the client, which no fault strikes, says whether numbers
// were lost or the server has died. Each planted bug also has known triggers, so the witness is checked in turn.
package verdicts

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// Script must have been copied to ScriptPath in the server, just before the checkpoint.
const (
	Script     = "ssh client ledger audit && echo sound\n"
	ScriptPath = "/check"
)

// Campaign is a file for a checkpoint of two containers. "server" runs ledger serve, and "client" a shell.
type Campaign struct {
	Name string

	program     program
	load, check form
	plans       []plan
	seed        uint32
	flaw        flaw
}

// flaw says why no trial of a campaign may be conclusive. Its value is a pattern for their reasons.
type flaw string

const (
	sound      flaw = ""
	deadLoad   flaw = `^load "`
	blindCheck flaw = `^check "`
	miss       flaw = `^fault "`
	mishap     flaw = `\bserver\b`
)

type plan struct {
	kinds  []string
	faults string
}

func planOf(kinds ...string) plan {
	var all []string
	for _, kind := range kinds {
		all = append(all, fmt.Sprintf("{kind: %s, %s}", kind, faults[kind]))
	}
	return plan{kinds, strings.Join(all, ", ")}
}

func pick[T any](random *rand.Rand, from []T) T { return from[random.IntN(len(from))] }

// Draw returns campaigns for the correct program, for each planted bug, and for each kind of flaw.
func Draw(seed uint64) (all []Campaign) {
	random := rand.New(rand.NewPCG(seed, 0))
	add := func(name string, p program, f flaw, plans ...plan) *Campaign {
		all = append(all, Campaign{
			Name: name, program: p, flaw: f, plans: plans, seed: random.Uint32(),
			load: pick(random, loads), check: pick(random, checks),
		})
		return &all[len(all)-1]
	}
	// Beside a fault of the network, another one may have no frames to hit.
	with := func(kind string) plan {
		if random.IntN(2) == 0 || slices.Contains(mild, kind) {
			return planOf(kind)
		}
		return planOf(kind, pick(random, []string{"delay", "duplicate"}))
	}
	add("correct", correct, sound, planOf(), with("kill-process"), with(pick(random, onDisk)), with(pick(random, mild)))
	add("correct-cut", correct, sound, with("power-cut")).check = copiedCheck
	for _, p := range planted {
		plans := []plan{with(pick(random, p.breaks)), with(pick(random, []string{"kill-process", pick(random, mild)}))}
		add("bug-"+p.way, p, sound, plans[:1+random.IntN(2)]...)
	}
	two := func(from []form) []form {
		order := random.Perm(len(from))
		return []form{from[order[0]], from[order[1]]}
	}
	for _, load := range two(deadLoads) {
		early := plan{faults: "{kind: pause, guests: server, for: 100ms}"}
		add("load-"+load.name, correct, deadLoad, pick(random, []plan{early, planOf("power-cut")})).load = load
	}
	for _, check := range two(blindChecks) {
		add("check-"+check.name, planted[0], blindCheck, planOf("kill-process")).check = check
	}
	for _, m := range two(misses) {
		add("fault-"+m.name, correct, miss, plan{faults: m.text})
	}
	for _, m := range mishaps {
		add("mishap-"+m.name, correct, mishap, plan{faults: m.text})
	}
	return all
}

// Setting is what a file needs to know about its lab.
type Setting struct {
	Fermata    string // the program
	Checkpoint string
	EndQEMU    string // a script that kills the server's QEMU
}

// YAML returns the file. The witnesses write to its directory.
func (c Campaign) YAML(s Setting) string {
	var file strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&file, format+"\n", args...) }
	line("vars: {PROGRAM: %q, WAY: %s, END_QEMU: %q}", s.Fermata, c.program.way, s.EndQEMU)
	line("checkpoint: %s\nseed: %d\nconfirm: 0\nstrict: true\nplans:", s.Checkpoint, c.seed)
	for _, p := range c.plans {
		line("  - faults: [%s]", p.faults)
	}
	if c.flaw == mishap { // its load lasts until the server is gone, and its check would blame the program
		const gone = `until $PROGRAM cluster show $FERMATA_CLUSTER | grep -E 'dead|panicked'; do sleep 0.5; done`
		line("duration: load\nload: [%s, {host: %q, timeout: 3m}]", c.load.text, gone)
		line("checks: [{in: client, run: timeout 2 ledger audit}]")
		return file.String()
	}
	line("probes: {nobody: {host: 'true', timeout: 1s}}")
	line("load: [%s]\nchecks: [%s]", c.load.text, c.check.text)
	if c.flaw == sound { // otherwise the truth is known beforehand
		line("heal: [{host: %q, timeout: 3m}]", inClient+" ledger witness >"+witnessPrefix+"$FERMATA_TRIAL")
	}
	return file.String()
}
