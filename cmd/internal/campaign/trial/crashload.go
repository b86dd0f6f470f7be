package trial

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/api"
	"fermata/protocol/injection"
)

// A load that went on in a crash state could write again what the state has lost. On the host and in the guest without
// power, it ends with the cut. In other guests, the processes of "run" are killed before these stand still. Nobody can
// end a typed load, so its guest is cut off in each state.
const (
	// loadMark is in the environment of all processes of a load, or in the arguments of its first shells.
	loadMark = "FERMATA_UNTIL_CUT=1"
	// killLoad looks again after each round, because they may have forked. Its pattern does not match itself.
	killLoad = `command -v grep >/dev/null || { echo "it needs grep"; exit 126; }
while found=$(grep -ls 'FERMATA_UNTIL_CU[T]=1' /proc/[0-9]*/environ /proc/[0-9]*/cmdline); [ -n "$found" ]; do
	for f in $found; do f=${f#/proc/}; kill -KILL "${f%/*}"; done
done; exit 0`
)

// withMarkedLoad returns a copy of a file in which the commands of the load have loadMark.
func withMarkedLoad(f *scenario.File) *scenario.File {
	marked := *f
	marked.Load = slices.Clone(f.Load)
	for i, s := range marked.Load {
		if s.Run != "" {
			marked.Load[i].Run = "export " + loadMark + "; " + s.Run
		}
	}
	return &marked
}

// mayRunLoad reports whether endLoad may need a guest.
func (s Stage) mayRunLoad(guest string) bool {
	return slices.ContainsFunc(s.File.Load, func(step scenario.Step) bool {
		return step.Run != "" && slices.Contains(step.In.Candidates(s.Guests), guest)
	})
}

// endLoad kills what the load has left in the guests that have power, and returns those in which it was typed.
//
// Preconditions: the steps of the load have returned.
func (c *course) endLoad(ctx context.Context, down string) (typed []string) {
	for _, s := range c.File.Load {
		var guests []string
		for _, l := range c.facts.Loads {
			if l.Name == s.Name && l.Ran && l.Guest != "" && l.Guest != down {
				guests = append(guests, l.Guest)
			}
		}
		switch {
		case s.Type != "":
			typed = append(typed, guests...)
		case s.Run != "":
			together(guests, func(guest string) {
				kill := scenario.Step{User: s.User, Timeout: max(s.Timeout, callTime)}
				ctx, cancel := context.WithTimeout(ctx, kill.Timeout)
				defer cancel()
				if r := c.runScript(ctx, kill, guest, killLoad); !r.passed() {
					why := "it could not be ended: " + verdict.WithLastLine(r.reason, r.output)
					c.doubt(verdict.Describe("load", s.Name, guest, why))
				}
			})
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(typed)))
}

// cutOff keeps the guests with a typed load from all others, and reports whether it has. Otherwise, as when healing or
// checks need such a guest, the trial can still fail, but cannot pass.
func (c *course) cutOff(ctx context.Context, typed []string) bool {
	if len(typed) == 0 {
		return false
	}
	refrain := func(why string) bool {
		c.doubt(oneLine(fmt.Sprintf(`the load that was typed in %s may have gone on; give it as "run", because %s`,
			strings.Join(typed, ", "), why)))
		return false
	}
	isTyped := func(guest string) bool { return slices.Contains(typed, guest) }
	for _, s := range slices.Concat(c.File.Heal, c.File.Checks) {
		if s.InGuests() && !s.OnlyForbids() && slices.ContainsFunc(s.In.Candidates(c.Guests), isTyped) {
			return refrain("step " + verdict.Quote(s.Name) + " may need the network there")
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	f := &api.Fault{Kind: injection.Partition, Guests: typed, ForMs: forever} // it ends with the state's branch
	if _, err := c.Operator.Inject(ctx, &api.InjectRequest{Cluster: c.Cluster, Fault: f}); err != nil {
		return refrain("it cannot be cut off: " + err.Error())
	}
	return true
}
