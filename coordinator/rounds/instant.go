package rounds

import (
	"time"

	"fermata/protocol/api"
	"fermata/protocol/round"
)

const (
	// leadPerMember is the time that each member gets to receive its call before the cut begins. A call takes a
	// coordinator about half as long (experiments/scale).
	leadPerMember = 200 * time.Microsecond
	// fewMembers is the number of members whose calls arrive closer together than their timers would fire.
	fewMembers = 8
)

// cutLead returns how long after the first call all members should begin their cut. A member that ignores the
// instant, or whose clock is wrong, is that much apart from the others. So the lead is only a part of the budget
// that limits this distance.
func cutLead(members int, o round.Options) time.Duration {
	if members <= fewMembers {
		return 0
	}
	apart := o.SkewBudget
	if o.Cut == round.CutBarrier {
		apart = o.PauseBudget
	}
	return min(time.Duration(members)*leadPerMember, apart/4, api.LongestCutDelay)
}
