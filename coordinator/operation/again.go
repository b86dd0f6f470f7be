package operation

import (
	"context"
	"strings"

	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// packRetries is how often a checkpoint is taken again because data that it was going to reuse has gone. A compaction
// replaces packs group by group, so it can spoil more than one round.
const packRetries = 3

// takeStable takes the checkpoint, and takes it again if its round was spoilt by something that is over. This may be
// the last chance for a checkpoint, for example at the time limit of a job.
func (c *checkpoint) takeStable(ctx context.Context) (*api.Event, error) {
	for retries := packRetries; ; {
		result, err := c.take(ctx)
		var why string
		switch {
		case err == nil, ctx.Err() != nil:
		case fault.ClassOf(err) == fault.Unavailable: // asking a node that cannot be reached would only delay the error
		case !c.roundIsOver(ctx):
		case lacksPack(err) && retries > 0:
			why, retries = "data that it was going to reuse has been deleted or compacted", retries-1
		case c.anotherIsOff(ctx):
			why = "a guest has powered off"
		}
		if why == "" {
			return result, err
		}
		if earlier, unknown := c.earlierStable(ctx); earlier != nil || unknown != nil { // it may be committed after all
			return result, err
		}
		c.Logger.Info("taking a checkpoint again", "cluster", c.cluster.Name, "reason", why, "error", err)
		c.asked, c.repeated = c.Clock.Now(), true
	}
}

func (c *checkpoint) roundIsOver(ctx context.Context) bool {
	_, runs, err := c.lookUp(ctx, c.cluster.Name)
	return !runs && err == nil
}

// lacksPack recognises repository.ErrPackMissing in the failure of a node, of which only class and text arrive.
func lacksPack(err error) bool {
	missing := repository.ErrPackMissing
	return fault.ClassOf(err) == fault.ClassOf(missing) && strings.Contains(err.Error(), missing.Error())
}

// anotherIsOff reports whether a guest has powered off since the checkpoint was planned, or since the last call.
func (c *checkpoint) anotherIsOff(ctx context.Context) bool {
	if len(c.cluster.Assignments) < 2 {
		return false
	}
	off, err := c.Status.PoweredOff(ctx, c.cluster.Name)
	if err != nil || off <= c.off {
		return false
	}
	c.off = off
	return true
}
