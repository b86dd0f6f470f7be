// Package campaign writes campaigns for the walk's guest, and knows which verdicts they must get.
package campaign

import (
	"fmt"
	"strings"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/image/content"
)

// Mode is the command that runs a campaign.
type Mode string

// The modes.
const (
	Run     Mode = "run"
	Explore Mode = "explore"
	Crashes Mode = "crashes"
)

// Campaign describes a file. It asks each guest for its stamp and to read all its data, so a trial passes only if the
// guests continue the checkpoint.
type Campaign struct {
	Mode       Mode
	Name       string
	Checkpoint string
	Stamps     map[string][]guest.Stamp // that each guest may have there; never 0
	Guests     []string
	Timeout    string // of each step
	Container  bool   // the guests have logins, and lose what is typed while they boot
	Services   bool   // it has no Checkpoint; see WriteServices

	Victim string
	Hold   string // a kind of fault that leaves the victim intact, with its keys
	Doomed bool   // the victim boots in some trials, and a check forbids that
	Budget int    // of an exploration's checkpoints
}

// The plan of Run in which the victim boots.
const bootPlan = "boot"

// The requests have other IDs than those of guest.Ask, which a restored guest may still answer.
const (
	loadID  = 1_000_001
	checkID = 1_000_002
	// The guests' answers to this request differ in each trial, so that an exploration always finds a new state.
	trialRequest = "\n9${FERMATA_TRIAL}00000 0 0 9${FERMATA_TRIAL}00000."
	anyTrial     = `^9(\d+)00000 .* \.$`
	// writeStamp is above those of any walk. Only a new stamp makes a guest write to its disks.
	writeStamp = 4_000_000
)

// YAML returns the file.
func (c Campaign) YAML() string {
	var file strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&file, format+"\n", args...) }
	line("name: %s\ncheckpoint: %s\nconfirm: 0", c.Name, c.Checkpoint)
	switch c.Mode {
	case Run:
		line("load: [{type: %q}]", guest.Request(loadID, 0, guest.Scribble))
		line("control: true\nplans:\n  - name: hold\n    faults:")
		line("      - {kind: %s, guests: %s, at: 100ms, for: 200ms}", c.Hold, c.Victim)
		line(`      - {host: 'touch "$FERMATA_TRIAL_DIR/struck"', undo: 'rm -f "$FERMATA_TRIAL_DIR/struck"',` +
			` at: 100ms, for: 200ms}`)
		if c.Doomed {
			line("  - {name: %s, faults: [{kind: kill, guests: %s, at: 100ms, for: 100ms}]}", bootPlan, c.Victim)
		}
	case Explore:
		line(`load: [{type: %q, expect: '^%d .* \.$'}]`, guest.Request(loadID, 0, 0), loadID)
		line("draw: {plans: %d, faults: 1, from: [{kind: %s, guests: any, at: 100ms, for: 100ms..200ms}]}",
			c.Budget+2, c.Hold)
		line("explore: {patterns: ['%s'], checkpoints: %d}", anyTrial, c.Budget)
	case Crashes:
		line("load: [{in: %s, type: %q}]", c.Victim, guest.Request(loadID, writeStamp, guest.Scribble|guest.WriteDisks))
		line("plans: [{name: cut, faults: [{kind: power-cut, guests: %s, at: 500ms, for: 100ms}]}]", c.Victim)
	}
	if line("heal:"); c.Container {
		line("  - {run: test -e %s, timeout: %s}", content.Ready, c.Timeout)
	}
	line("  - {type: %q, expect: '%s', timeout: %s}", trialRequest, `^9\d+00000 .* \.$`, c.Timeout)
	line("checks:\n  - {name: undone, host: 'test ! -e \"$FERMATA_TRIAL_DIR/struck\"'}")
	for _, name := range c.Guests {
		line("  - %s", c.check(name))
	}
	return file.String()
}

// check returns the step that asks a guest.
func (c Campaign) check(name string) string {
	stamps := strings.ReplaceAll(strings.Trim(fmt.Sprint(c.Stamps[name]), "[]"), " ", "|")
	forbidden := `0 .*|.* [a-z]+`
	if c.Mode == Crashes && name == c.Victim && !c.Doomed {
		stamps, forbidden = "0", `[1-9].*|.* [a-z]+`
	}
	return fmt.Sprintf(`{name: intact %s, in: %[1]s, type: %q, timeout: %s, `+
		`expect: '^%d (%s) .* - \.$', forbid: '^%[4]d (%[6]s) \.$'}`,
		name, guest.Request(checkID, 0, guest.Check), c.Timeout, checkID, stamps, forbidden)
}
