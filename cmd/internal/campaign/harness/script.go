package harness

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/protocol/text"
)

// longestRest is the most time between two runs of an anytime command.
const longestRest = time.Second

// command is a test command of a guest. The zero value is none.
type command struct {
	testimony.Command
	in *guest
}

func (c command) tally() testimony.Tally {
	return tally(func(other testimony.Command) bool { return other == c.Command }, c.in)
}

func (c command) start() { c.in.order(testimony.Order{Start: c.Command}) }

func withRole(roles ...testimony.Role) choice {
	return func(c testimony.Command) bool { return slices.Contains(roles, c.Role()) }
}

func inTemplate(name string) choice {
	return func(c testimony.Command) bool { return c.Template() == name }
}

func isLoad(c testimony.Command) bool { return c.Drives() || c.Role() == testimony.Anytime }

func only(all []command, which choice) []command {
	return slices.DeleteFunc(slices.Clone(all), func(c command) bool { return !which(c.Command) })
}

func templatesOf(all []command) (names []string) {
	for _, c := range all {
		names = append(names, c.Template())
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// usable returns the commands of a template, or of all if that is empty.
func usable(all []command, template string) ([]command, error) {
	switch names := templatesOf(all); {
	case len(names) == 0:
		return nil, fmt.Errorf("no image has test commands in %s/*/; to test with a command of your own, give it after --",
			testimony.Templates)
	case slices.Contains(names, template):
		all = only(all, inTemplate(template))
	case template != "":
		return nil, fmt.Errorf("there is no test template %q, only %s", template, text.Shown(strings.Join(names, ", ")))
	}
	for _, name := range templatesOf(all) {
		if len(only(only(all, inTemplate(name)), isLoad)) == 0 {
			return nil, fmt.Errorf("the test template %q has neither a driver nor an anytime command", name)
		}
	}
	return all, nil
}

// script is what one trial runs, which Antithesis calls a timeline. It follows from the seed alone, so that it stays
// the same when a plan is repeated, shrunk, or continued from a checkpoint.
type script struct {
	template         string
	first, singleton command
	last             command // eventually or finally
	instead          command // of a finally, after a driver was killed
	drivers, anytime []command

	random *rand.Rand
	queue  []command             // drivers that come next
	rests  map[command]time.Time // of anytime commands
}

func pick[T any](random *rand.Rand, from []T) (one T) {
	if len(from) > 0 {
		one = from[random.IntN(len(from))]
	}
	return one
}

func drawScript(all []command, seed uint64) *script {
	random := rand.New(rand.NewPCG(seed, 0))
	s := &script{template: pick(random, templatesOf(all)), random: random, rests: map[command]time.Time{}}
	all = only(all, inTemplate(s.template))
	s.first = pick(random, only(all, withRole(testimony.First)))
	s.last = pick(random, only(all, withRole(testimony.Eventually, testimony.Finally)))
	s.instead = pick(random, only(all, withRole(testimony.Eventually)))
	s.anytime = only(all, withRole(testimony.Anytime))
	if d := pick(random, only(all, testimony.Command.Drives)); d.Role() == testimony.Singleton {
		s.singleton, s.queue = d, []command{d}
		return s
	}
	s.drivers = only(all, withRole(testimony.Parallel, testimony.Serial))
	for _, i := range random.Perm(len(s.drivers)) { // a short trial should see as many as it can
		s.queue = append(s.queue, s.drivers[i])
	}
	return s
}

// isWork selects the commands that faults have to meet: the drivers, or the anytime commands if there is none.
func (s *script) isWork(c testimony.Command) bool {
	return c.Drives() || c.Role() == testimony.Anytime && s.singleton.in == nil && len(s.drivers) == 0
}

// String names what was drawn.
func (s *script) String() string {
	var names []string
	for _, c := range []command{s.first, s.singleton, s.last} {
		if c.in != nil {
			names = append(names, string(c.Command))
		}
	}
	return cmp.Or(strings.Join(names, ", "), s.template)
}

// advance starts the anytime commands that are due, and the next driver if it may run. A guest runs at most so many.
func (s *script) advance(guests []*guest, most int, now time.Time) {
	for _, c := range s.anytime {
		if c.tally().Running > 0 {
			s.rests[c] = now.Add(time.Duration(s.random.Int64N(int64(longestRest))))
		} else if c.in.ready() && !now.Before(s.rests[c]) {
			c.start()
		}
	}
	if len(s.queue) == 0 && len(s.drivers) == 0 {
		return
	} else if len(s.queue) == 0 {
		s.queue = append(s.queue, pick(s.random, s.drivers))
	}
	next, rivals := s.queue[0], withRole(testimony.Serial)
	if next.Role() != testimony.Parallel {
		rivals = testimony.Command.Drives
	}
	switch {
	case next == s.singleton: // it stays in the queue, because its order may get lost
		if next.in.ready() && next.tally().Begun() == 0 {
			next.start()
		}
		return
	case !next.in.ready():
	case tally(rivals, guests...).Running > 0:
		return
	case tally(testimony.Command.Drives, next.in).Running < most:
		next.start()
	}
	s.queue = s.queue[1:]
}
