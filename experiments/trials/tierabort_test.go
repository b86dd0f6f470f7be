package trials

import (
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"fermata/protocol/failpoint"
)

var abortSteps = flag.String("abort-steps", "after-prepare|after-persist",
	"regular expression for the steps at which TestLong_Tier_NodesDie aborts a round before a rollback")

// rollBackAfterAborts lets a direct round fail on one node, and returns to the transient checkpoint before it. The
// guests of both nodes must keep their QEMUs, and continue with all their memory.
func (r *rig) rollBackAfterAborts() {
	selected, err := regexp.Compile(*abortSteps)
	r.check(err)
	steps := transientSteps()
	for _, point := range steps[:slices.Index(steps, failpoint.CoordinatorAfterPersist)] {
		if !selected.MatchString(string(point)) || !strings.HasPrefix(string(point), "nodeagent/") ||
			slices.Contains(failpoint.TierPoints(), point) {
			continue
		}
		r.direct()
		before, transient := r.flawless(), r.transient()
		r.arm("n2", fmt.Sprintf("%s=error@1", point))
		if k, err := r.take("checkpoint"); err == nil {
			r.Fatalf("%s was taken despite an error at %s", k.ID, point)
		}
		r.arm("n2", "")
		var report restored
		r.must(&report, "rollback", r.cluster, "--from", transient, "-o", "json")
		for name, now := range r.flawless() {
			if now.first < before[name].last {
				r.Errorf("%s: guest %s had sent %d datagrams, but continues at %d", point, name, before[name].last, now.first)
			}
		}
		for _, load := range report.Loads {
			if load.Way != inPlace {
				r.Errorf("%s: a guest was restored %+v", point, load)
			}
		}
	}
}
