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

	stop context.CancelFunc // ends the goroutine that copies
	done chan struct{}      // closed when it has ended; nil before the first
	of   incarnation
	flow flow

	reading // belongs to that goroutine while it runs
}

// incarnation says whose console is being copied.
type incarnation struct {
	epoch    uint64
	node     string
	replaced bool // another one has followed it
	behind   bool // then its console was still delivering when the copying ended
}

// reading says how far the console of one incarnation has been copied.
type reading struct {
	offset   uint64
	pace     pace
	line     []byte // incomplete
	exits    exitFinder
	drained  bool // the guest has ended, and its node has sent all its output
	complete bool // likewise, and it has ended by itself, so its last line has been dealt with
	hasLines bool // its first line has ended
	hasTold  bool // it has printed its status
}

// keepCopying makes sure that a goroutine copies the console of the guest's present incarnation. It reports whether
// the console needs one.
func (c *console) keepCopying(ctx context.Context, conn Conn, g *api.GuestStatus, copying *sync.WaitGroup) bool {
	if g.GetEpoch() == 0 { // the guest's node has not answered
		return true
	}
	if c.turnTo(ctx, conn, g.GetEpoch(), g.GetNode()); ctx.Err() != nil {
		return true
	}
	if c.isCopying() {
		c.lags.age(c)
		return true
	}
	if c.complete {
		return false
	}
	ctx, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	c.stop, c.done = stop, done
	c.backlog.open.Add(1)
	copying.Go(func() {
		defer c.backlog.open.Add(-1)
		defer close(done)
		defer stop()
		// After an error, the next look begins again.
		err := c.copy(ctx, conn, true)
		if c.drained = c.drained || err == nil; !cutShort(err) && ctx.Err() == nil {
			c.noteEnd(g, err == nil)
		}
	})
	return true
}

// noteEnd completes the console if its guest had ended by itself before the latest read. A guest that was off when the
// attempt began has none.
func (c *console) noteEnd(g *api.GuestStatus, found bool) {
	if g.GetState() == api.GuestState_GUEST_STATE_DEAD && (found || isOff(g)) {
		c.missStatus(exitHead)
		c.flush()
		c.lags.forget(c)
		c.drained, c.complete = true, true
	}
}

// turnTo goes over to another incarnation of the guest, unless ctx ends first.
func (c *console) turnTo(ctx context.Context, conn Conn, epoch uint64, node string) {
	if epoch == c.of.epoch {
		return
	}
	if c.of.epoch != 0 && c.Work == nil {
		if c.copyReplaced(ctx, conn); ctx.Err() != nil {
			return
		}
		c.missStatus(exitBegun)
		c.writeBegunLine()
	}
	c.halt()
	c.of, c.reading = incarnation{epoch: epoch, node: node}, reading{}
}

// copyReplaced copies the rest for a guest that has been replaced, as by a drain, because the next incarnation does
// not print it. If its node has been lost, the job goes on without, unless it is known to lag.
func (c *console) copyReplaced(ctx context.Context, conn Conn) {
	limited, cancel := context.WithTimeout(ctx, max(c.Patience, callBudget))
	defer cancel()
	cut := c.flow.await(limited, time.Second, func() bool { return !c.isCopying() })
	c.halt()
	c.of.replaced, c.of.behind = true, c.of.behind || cut
	for more := !cut; more; { // also if its stream has ended, because a rollback in place cuts that short
		from := c.offset
		found, err := c.copyRest(limited, conn)
		more = err != nil && c.offset > from
		c.of.behind = !found && (c.of.behind || more)
	}
	if ctx.Err() != nil {
		return
	}
	if c.of.behind {
		c.miss(errBacklog)
	} else if !c.drained && c.lags.has(c) {
		c.miss(fault.New(fault.NoSpace, "guest %s was replaced while its output was behind, and its node has not "+
			"delivered the rest", c.guest))
	}
	c.lags.forget(c)
}

func (c *console) isCopying() bool {
	select {
	case <-c.done:
		return false
	default:
		return c.done != nil
	}
}

// halt ends the goroutine that copies, if there is one.
func (c *console) halt() {
	if c.done != nil {
		c.stop()
		<-c.done
	}
}

// finish copies what is left of the console. On error some output may be missing, and another call may get it.
func (c *console) finish(ctx context.Context, conn Conn, g *api.GuestStatus) error {
	if c.halt(); c.done == nil || c.complete {
		return nil
	}
	found, err := c.copyRest(ctx, conn)
	if err == nil {
		c.noteEnd(g, found)
	}
	return err
}

// copyRest copies what the console has by now, and reports whether its node has it. No goroutine may be copying it.
func (c *console) copyRest(ctx context.Context, conn Conn) (found bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, callBudget)
	defer cancel()
	err := c.copy(ctx, conn, false)
	if cutShort(err) || ctx.Err() != nil {
		return false, fault.Wrap(fault.Unavailable, errors.Join(err, ctx.Err()), "read the last output of guest %s", c.guest)
	}
	return err == nil, nil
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
	req := &api.ConsoleRequest{Cluster: c.cluster, Guest: c.guest, Offset: c.offset, Follow: follow, Epoch: c.of.epoch}
	if c.of.replaced {
		req.ReplacedOn = c.of.node
	}
	c.offset, err = remote.ReadConsole(ctx, conn, req, func(data []byte, gap remote.Gap) error {
		if err := gap.Err(c.guest); err != nil {
			c.miss(err)
		}
		if len(data) > 0 && c.backlog.cut.Load() {
			c.miss(errBacklog)
			return errBacklog
		}
		if len(data) > 0 {
			c.backlog.write(func() { c.flow.write(func() { c.addTimed(data) }) })
		}
		return nil
	})
	if err == nil && !follow {
		c.lags.forget(c)
	}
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

// flush ends the last line, of which no later incarnation will print more.
func (c *console) flush() {
	if len(c.line) > 0 {
		c.endLine()
	}
	if status, found := c.exits.scan(""); found {
		c.hasTold = true
		c.tell(status)
	}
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
