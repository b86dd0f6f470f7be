package scenario

import (
	"time"

	"go.yaml.in/yaml/v3"

	"fermata/coordinator/spec"
)

const (
	// harnessDuration is the least time for which a trial starts drivers, unless the file has a "duration".
	harnessDuration = 10 * time.Second
	maxParallel     = 64
)

// Antithesis says how a campaign runs a harness that was written for Antithesis.
type Antithesis struct {
	Template string        // empty: each plan draws one
	Parallel int           // the most drivers in a guest at a time
	Timeout  time.Duration // of each wait: for setup_complete, a test command, or a guest
}

// antithesis reads that key. f has its duration already.
func (p *parser) antithesis(f *File, top map[string]entry) {
	of, keys := top["antithesis"], map[string]entry{}
	if of.Is(yaml.MappingNode) {
		keys = p.fields(of, "template parallel timeout")
	} else if !p.boolean(of) {
		return
	}
	f.Antithesis = &Antithesis{
		Template: p.text(keys["template"]), Parallel: p.number(keys["parallel"], 3, 1, maxParallel),
		Timeout: p.duration(keys["timeout"], bootTimeout),
	}
	if f.Antithesis.Timeout == 0 {
		p.problem(keys["timeout"].Line, "timeout: want a time above 0")
	}
	if !f.HasSpec() {
		p.problem(of.Line, `"antithesis" needs "spec", because the containers must boot with it`)
	}
	if !top["duration"].Given() {
		f.Duration = harnessDuration
	}
}

// checkHarness refuses guests whose assertions nobody would see.
func (f *File) checkHarness(r *reader, s *spec.Spec) {
	for _, g := range s.Guests {
		if f.Antithesis != nil && (g.Container == nil || !s.HasLogin(g)) {
			r.problem(f.spec.line, `"antithesis" needs containers with logins, but guest %s is none`, g.Name)
		}
	}
}
