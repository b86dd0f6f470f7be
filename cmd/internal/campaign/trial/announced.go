package trial

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"fermata/cmd/internal/container/plan"
)

// crashLoop is how often the program of a guest that does not heal must have ended, to be given up.
const crashLoop = 5

// crashSignal finds the endings that no program intends: SIGILL, SIGABRT, SIGBUS, SIGFPE and SIGSEGV. A shell or
// another init between Fermata's and the program passes on only the status.
var crashSignal = regexp.MustCompile(plan.Ended + `13[24569]\b`)

// announced is what the init of a container has said of its program. The guest's state cannot tell that: it may stay
// up, or a fault may stall its panic, or boot it first.
type announced struct {
	failed, broken string   // why the program has failed, and why the init has
	restarts       []string // why the program was started again, other than after a fault
	completed      bool     // it has ended for good with status 0
	awaited        *string  // where the next line belongs
}

func (a *announced) see(line string) {
	reason, ofInit := strings.CutPrefix(line, plan.Prefix)
	switch why, restarts := strings.CutPrefix(line, plan.Restarts); {
	case line == plan.Crashes || line == plan.Fails:
		a.failed, a.awaited = "its program has failed", &a.failed
	case line == plan.Broken:
		a.broken, a.awaited = "see its console", &a.broken
	case restarts && !strings.Contains(why, plan.Killed):
		if a.restarts = append(a.restarts, oneLine(why)); crashSignal.MatchString(why) {
			a.failed = oneLine(why)
		}
	case ofInit && a.awaited != nil:
		*a.awaited, a.awaited = oneLine(reason), nil
	case ofInit && strings.HasSuffix(line, plan.Ended+"0"):
		a.completed = true
	}
}

// announcements reads the consoles.
func (c *course) announcements(ctx context.Context) map[string]*announced {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	all := map[string]*announced{}
	for _, guest := range c.Guests {
		all[guest] = &announced{}
		err := c.readWholeLog(ctx, guest, &lines{see: func(line string) bool { all[guest].see(line); return true }})
		if err != nil && len(c.File.Services) > 0 { // other guests end with their programs
			c.doubt(oneLine(fmt.Sprintf("read the console of %s: %v", guest, err)))
		}
	}
	for _, guest := range c.unready {
		if a := all[guest]; a != nil && a.failed == "" && len(a.restarts) >= crashLoop {
			a.failed = fmt.Sprintf("its program has ended %d times: %s", len(a.restarts), a.restarts[len(a.restarts)-1])
		}
	}
	return all
}
