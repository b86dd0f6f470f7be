package attempt

import (
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// missSkipped notes a gap if the guest goes on from a checkpoint of an incarnation that the job has not seen. What
// other such incarnations have printed, it prints again. The call must come before turnTo.
func (c *console) missSkipped(cluster *api.Cluster) {
	unseen := c.firstEpoch
	if c.of.epoch != 0 {
		unseen = c.of.epoch + 1
	}
	if c.Work == nil && unseen != 0 && cluster.GetSavedInEpoch() >= unseen {
		c.miss(fault.New(fault.NoSpace,
			"the console of guest %s lacks output: it was restarted while the job could not look at it", c.guest))
	}
}
