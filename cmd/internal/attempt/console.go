package attempt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"syscall"
	"time"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/retryable"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// maxLine is the length at which a line is broken, in bytes.
const maxLine = 64 << 10

// console copies the console of one guest.
type console struct {
	*watcher
	guest    string
	labelled bool // lines begin with the guest's name

	stop  context.CancelFunc // ends the goroutine that copies
	done  chan struct{}      // closed when it has ended; nil before the first
	epoch uint64             // of the guest's incarnation
	flow  flow

	reading // belongs to that goroutine while it runs
}

// reading says how far the console of one incarnation has been copied.
type reading struct {
	offset   uint64
	line     []byte // incomplete
	exits    exitFinder
	drained  bool // the guest has ended, and its node has sent all its output
	complete bool // the guest has ended, and no more of its output can be copied
	hasLines bool // its first line has ended
	hasTold  bool // it has printed its status
}

// keepCopying makes sure that a goroutine copies the console of the guest's present incarnation. It reports whether
// the console needs one.
func (c *console) keepCopying(ctx context.Context, conn Conn, g *api.GuestStatus, copying *sync.WaitGroup) bool {
	epoch := g.GetEpoch()
	if epoch == 0 { // the guest's node has not answered
		return true
	}
	if epoch == c.epoch && c.isCopying() {
		return true
	}
	if epoch != c.epoch {
		c.leaveIncarnation(ctx)
		c.epoch, c.reading = epoch, reading{}
	}
	if c.complete {
		return false
	}
	ctx, stop := context.WithCancel(ctx)
	done, dead := make(chan struct{}), g.GetState() == api.GuestState_GUEST_STATE_DEAD
	c.stop, c.done = stop, done
	c.backlog.open.Add(1)
	copying.Go(func() {
		defer c.backlog.open.Add(-1)
		defer close(done)
		defer stop()
		// After an error, the next look begins again.
		err := c.copy(ctx, conn, true)
		c.drained = c.drained || err == nil
		if dead && !cutShort(err) && ctx.Err() == nil {
			c.drained = c.drained || isOff(g) // it has no console if it was off when the attempt began
			c.flush()
		}
	})
	return true
}

// leaveIncarnation ends the copying for a guest that has been replaced, as by a drain. If the console is the job's
// output, its stream may first deliver the rest, which the next incarnation does not print. A silent node may be lost.
func (c *console) leaveIncarnation(ctx context.Context) {
	if c.done == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, max(c.Patience, callBudget))
	defer cancel()
	if c.Work == nil && c.flow.await(ctx, time.Second, func() bool { return !c.isCopying() }) {
		c.miss(errBacklog)
	}
	c.stop()
	<-c.done
	if c.Work == nil {
		c.missStatus(exitBegun)
		c.writeBegunLine()
	}
}

func (c *console) isCopying() bool {
	select {
	case <-c.done:
		return false
	default:
		return c.done != nil
	}
}

// finish copies what is left of the console. On error some output may be missing, and another call may get it.
func (c *console) finish(ctx context.Context, conn Conn, g *api.GuestStatus) error {
	if c.done == nil {
		return nil
	}
	c.stop()
	<-c.done
	if c.complete {
		return nil
	}
	err := c.copyRest(ctx, conn)
	c.drained = c.drained || err == nil && isOff(g)
	return err
}

// copyRest is finish for a console that no goroutine copies.
func (c *console) copyRest(ctx context.Context, conn Conn) error {
	ctx, cancel := context.WithTimeout(ctx, callBudget)
	defer cancel()
	if err := c.copy(ctx, conn, false); cutShort(err) || ctx.Err() != nil {
		return fault.Wrap(fault.Unavailable, errors.Join(err, ctx.Err()), "read the last output of guest %s", c.guest)
	}
	c.flush()
	return nil
}

// cutShort reports whether a console could not be read to its end. Other errors say that the node has no console of
// that guest, for example because it was off already when the attempt began.
func cutShort(err error) bool {
	// Errors of the node's file system arrive only as text.
	absent := fault.ClassOf(err) == fault.Internal && strings.Contains(err.Error(), syscall.ENOENT.Error())
	return retryable.JobConsole.Has(err) && !absent
}

// copy copies the console from offset on, until it ends.
func (c *console) copy(ctx context.Context, conn Conn, follow bool) (err error) {
	req := &api.ConsoleRequest{Cluster: c.cluster, Guest: c.guest, Offset: c.offset, Follow: follow}
	c.offset, err = remote.ReadConsole(ctx, conn, req, func(data []byte, gap remote.Gap) error {
		if err := gap.Err(c.guest); err != nil {
			c.miss(err)
		}
		if len(data) > 0 {
			c.backlog.write(func() { c.flow.write(func() { c.add(data) }) })
		}
		return nil
	})
	return err
}

func (c *console) add(data []byte) {
	for part := range bytes.Lines(data) {
		if c.line = append(c.line, part...); !bytes.HasSuffix(part, []byte("\n")) && len(c.line) < maxLine {
			return
		}
		c.endLine()
	}
}

// flush handles the output of a guest that has ended in the middle of a line.
func (c *console) flush() {
	if len(c.line) > 0 {
		if _, told := c.toldStatus(); !told { // otherwise the job is over, and this guest may still be printing
			c.missStatus(exitHead)
		}
		c.endLine()
	}
	if status, found := c.exits.scan(""); found {
		c.tell(status)
	}
	c.complete = true
}

// writeBegunLine is for a line of which the next incarnation has only the rest.
func (c *console) writeBegunLine() {
	if len(c.line) > 0 {
		c.write(strings.TrimRight(string(c.line), "\r"))
	}
}

// endLine copies a line, unless it is nothing but the guest's status.
func (c *console) endLine() {
	if !c.hasLines {
		c.hasLines = true
		c.missStatus(exitTail)
	}
	line := string(bytes.TrimRight(c.line, "\r\n"))
	c.line = c.line[:0]
	status, found := c.exits.scan(line)
	if !found || line != fmt.Sprint(exitWord, status) {
		c.write(line)
	}
	if found {
		c.hasTold = true
		c.tell(status)
	}
}

func (c *console) write(line string) {
	if !c.RawConsole { // the job may be interactive, and its output file is read on a terminal
		line = string(new(text.Filter).Append(nil, []byte(line)))
	}
	if c.labelled {
		line = c.guest + ": " + line
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	_, _ = io.WriteString(c.Console, line+"\n") // the caller learns of a full disk from its writer
}
