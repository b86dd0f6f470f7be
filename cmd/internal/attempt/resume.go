package attempt

import (
	"cmp"
	"context"

	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// resume reads what the guest had printed before the checkpoint from which it was restarted, and copies the lines that
// the output lacks. The others may have its status. A line that the checkpoint has cut goes on in this incarnation.
func (c *console) resume(ctx context.Context, conn Conn) error {
	c.reading = reading{}
	err := remote.ReadSavedConsole(ctx, conn, c.cluster, c.guest, c.epoch, func(chunk *api.ConsoleChunk) error {
		from, mark := Position{chunk.GetSavedIn(), chunk.GetOffset()}, c.mark()
		c.settle(from.Epoch <= mark.Left.Epoch)
		copied := mark.copied(from.Epoch)
		if from.Offset > 0 && from != c.at && from.Offset != copied {
			c.line = append(c.line, "…"...) // so the end of a longer line does not pass for a status
			c.at, c.headless = from, copied < from.Offset
		}
		if chunk.GetIncomplete() && from.Epoch >= mark.From {
			c.missEarlier(remote.Gap{Incomplete: true}.Err(c.guest))
		}
		return c.takeAround(copied, from, chunk.GetData())
	})
	if c.resumed = err == nil; c.resumed {
		c.settleHead()
		c.settle(false)
	}
	return err
}

// settleHead reports the gap before a headless line, unless that line has been copied. The mark of the incarnation in
// which it begins does not show that, because a later one may have ended it.
func (c *console) settleHead() {
	if c.headless && !c.isCopied() {
		c.missEarlier(fault.New(fault.NoSpace, "the console of guest %s lacks output: the job had fallen so far "+
			"behind that the checkpoint does not have all that it missed", c.guest))
	}
	c.headless = false
}

// takeAround is take, but ends a line at the mark. A long one, such as a progress bar, may have been broken there.
func (c *console) takeAround(mark uint64, from Position, data []byte) error {
	if from.Offset < mark && mark-from.Offset <= uint64(len(data)) {
		copied := mark - from.Offset
		if err := c.take(from, data[:copied]); err != nil {
			return err
		}
		if from.Offset, data = mark, data[copied:]; len(c.line) > 0 {
			c.endLine()
		}
	}
	return c.take(from, data)
}

// missEarlier is miss for a gap before the checkpoint. If an earlier attempt has failed for it, this one goes on.
func (c *console) missEarlier(gap error) {
	if !c.hadGap {
		c.miss(gap)
	}
}

// leave notes what remains of an incarnation that the job no longer reads.
func (c *console) leave(unread bool) {
	c.change(func(m *Mark) {
		if c.resumed {
			m.Left = Rest{Begun: string(c.line), CutStatus: c.hasBegunStatus()}
		}
		m.Left.Epoch, m.Left.Unread = cmp.Or(m.Left.Epoch, c.epoch, m.latest()), m.Left.Unread || unread
		m.Whole = m.Whole || c.drained && !unread
	})
}

// settle deals with that rest. It does nothing if it is repeated.
func (c *console) settle(inCheckpoint bool) {
	switch left := c.mark().Left; {
	case inCheckpoint:
	case left.Unread:
		c.missEarlier(fault.New(fault.NoSpace, "the console of guest %s may lack output: the job could not copy all of "+
			"it before a checkpoint, and agents before 0.4.0 do not keep the rest", c.guest))
	case left.CutStatus:
		c.missEarlier(fault.New(fault.NoSpace, "a checkpoint has cut the line with the status of guest %s in two", c.guest))
	case left.Begun != "":
		c.writeBegun(left.Begun)
	}
	c.change(func(m *Mark) { m.Left = Rest{} })
}

// settleOff is for a guest that was off when it was restored. The checkpoint lacks its console also if it has powered
// off on a node that was lost.
func (c *console) settleOff() {
	if c.at == (Position{}) && !c.mark().Whole {
		c.missEarlier(fault.New(fault.NoSpace, "guest %s had powered off before the job had copied its console to the "+
			"end, and the checkpoint does not have the rest", c.guest))
	}
	c.settle(false)
}
