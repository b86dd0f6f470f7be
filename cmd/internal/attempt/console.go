package attempt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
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
	guest string
	label string   // begins each line
	shown []string // the lines after its mark that the output has already; they belong to the goroutine that copies

	stop context.CancelFunc // ends the goroutine that copies
	done chan struct{}      // closed when it has ended; nil before the first
	flow flow

	epoch   uint64      // in which the incarnation began whose console is being copied
	off     bool        // by the latest look, it has powered off
	ran     atomic.Bool // a look has shown it running, so its node had its console
	reading             // belongs to that goroutine while it runs
}

// reading says how far the console of one incarnation has been read.
type reading struct {
	at       Position // of the end of the latest piece, which may be from the checkpoint
	resumed  bool     // what the checkpoint has of it has been read
	offset   uint64   // in this incarnation
	line     []byte   // incomplete
	headless bool     // the checkpoint lacks the beginning of that line, and perhaps whole lines that were not copied
	exits    exitFinder
	drained  bool // its node has sent all its output
	complete bool // likewise, and it has ended by itself, so its last line has been dealt with
	hasTold  bool // it has printed its status
}

func (w *watcher) newConsole(guest string, labelled bool) *console {
	c := &console{watcher: w, guest: guest}
	if labelled {
		c.label = guest + ": "
	}
	for line := range strings.Lines(w.unnoted) {
		if strings.HasPrefix(line, c.label) {
			c.shown = append(c.shown, line)
		}
	}
	return c
}

// keepCopying makes sure that a goroutine copies the console of the guest's present incarnation. It reports whether
// the console needs one.
func (c *console) keepCopying(ctx context.Context, conn Conn, g *api.GuestStatus, copying *sync.WaitGroup) bool {
	if g.GetEpoch() == 0 { // the guest's node has not answered
		return true
	}
	if c.turnTo(ctx, g.GetEpoch()); ctx.Err() != nil || g.GetEpoch() != c.epoch {
		return true
	}
	if c.off = isOff(g); !c.off {
		c.change(func(m *Mark) { m.Whole = false })
	}
	if g.GetState() == api.GuestState_GUEST_STATE_RUNNING {
		c.ran.Store(true)
	}
	if c.isCopying() {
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

// noteEnd completes the console if its guest had ended by itself before the latest read.
func (c *console) noteEnd(g *api.GuestStatus, found bool) {
	if g.GetState() == api.GuestState_GUEST_STATE_DEAD && (found || isOff(g) && (c.drained || !c.hasRun())) {
		if !found && c.Work == nil {
			c.settleOff()
		}
		if c.endsWithStatus() || isOff(g) { // a guest that has failed completes any other line after its restart
			c.flush()
		}
		c.change(func(m *Mark) { m.Whole = isOff(g) })
		c.drained, c.complete = true, true
	}
}

// hasRun reports whether the incarnation is known to have a console. A guest that was restored as off has none.
func (c *console) hasRun() bool { return c.ran.Load() || c.offset > 0 }

// turnTo goes over to a later incarnation of the guest, unless ctx ends first. It waits for a stream that still
// delivers, because the checkpoint has only the end of the console, and not the last words of a failing guest.
func (c *console) turnTo(ctx context.Context, epoch uint64) {
	if epoch <= c.epoch {
		return
	}
	if c.epoch != 0 && c.Work == nil {
		limited, cancel := context.WithTimeout(ctx, max(c.Patience, callBudget))
		defer cancel()
		cut := c.flow.await(limited, time.Second, func() bool { return !c.isCopying() })
		if c.halt(); ctx.Err() != nil {
			return
		}
		c.drained = c.drained && c.off // else it may have printed more before the checkpoint to which it goes
		c.leave(cut)
	}
	c.halt()
	c.epoch, c.off, c.reading = epoch, false, reading{}
	c.ran.Store(false)
	c.change(func(m *Mark) {
		if m.latest() >= epoch { // it is unknown, or that of an earlier cluster with this name
			*m = Mark{From: epoch, Whole: m.Whole}
		}
	})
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
	if !c.resumed && c.Work == nil {
		if err := c.resume(ctx, conn); err != nil {
			return err
		}
	}
	req := &api.ConsoleRequest{Cluster: c.cluster, Guest: c.guest, Offset: c.offset, Follow: follow, Epoch: c.epoch}
	_, err = remote.ReadConsole(ctx, conn, req, func(data []byte, gap remote.Gap) error {
		if err := gap.Err(c.guest); err != nil {
			c.miss(err)
		}
		err := c.take(Position{c.epoch, c.offset + gap.Skipped}, data)
		if err == nil {
			c.offset += gap.Skipped + uint64(len(data))
		}
		return err
	})
	return err
}

// take copies a piece of the console, unless the job has no time for it.
func (c *console) take(from Position, data []byte) error {
	if len(data) == 0 {
		return nil
	}
	if c.backlog.cut.Load() {
		return errCut
	}
	c.at = from
	c.backlog.write(func() { c.flow.write(func() { c.add(data) }) })
	return nil
}

func (c *console) add(data []byte) {
	for part := range bytes.Lines(data) {
		c.at.Offset += uint64(len(part))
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
		c.noteStatus(status)
	}
}

func (c *console) noteStatus(status int) {
	if status != 0 && !c.hasTold { // the output omits that line, and the number may be one of Fermata's own
		c.Notice("guest %s has printed %s%d", c.guest, exitWord, status)
	}
	c.hasTold = true
	c.tell(status)
}

// endsWithStatus reports whether flush would find a status.
func (c *console) endsWithStatus() bool {
	finder := c.exits
	if _, found := finder.scan(string(c.line)); found {
		return true
	}
	_, found := finder.scan("") // a message may have interrupted it
	return found
}

// hasBegunStatus reports whether the guest may be in the middle of the line with its status.
func (c *console) hasBegunStatus() bool {
	return !c.hasTold && exitBegun.MatchString(c.exits.begun+string(c.line))
}

// writeBegunLine is for a line that nobody may complete.
func (c *console) writeBegunLine() {
	if len(c.line) > 0 && !c.isCopied() {
		c.writeBegun(string(c.line))
	}
}

func (c *console) writeBegun(line string) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write(strings.TrimRight(line, "\r"))
}

// endLine copies a line, unless the output has it already, or it is nothing but the guest's status.
func (c *console) endLine() {
	line := string(bytes.TrimRight(c.line, "\r\n"))
	c.line = c.line[:0]
	status, found := c.exits.scan(line)
	if c.settleHead(); !c.isCopied() {
		c.writing.Lock() // no note may count the line in the output, but not in the mark
		if !found || line != fmt.Sprint(exitWord, status) {
			c.write(line)
		}
		c.change(func(m *Mark) { m.moveTo(c.at) })
		c.writing.Unlock()
		if word := misplacedStatus(line); !found && word != "" && c.Work == nil {
			c.Notice("guest %s has printed %s after other text, so it does not count; it needs a line of its own",
				c.guest, word)
		}
	}
	if found {
		c.noteStatus(status)
	}
}

// write needs the lock writing.
func (c *console) write(line string) {
	if !c.RawConsole { // the job may be interactive, and its output file is read on a terminal
		line = string(new(text.Filter).Append(nil, []byte(line)))
	}
	line = c.label + line + "\n"
	if c.isSaved() && len(c.shown) > 0 && c.shown[0] == line {
		c.shown = c.shown[1:]
		return
	}
	c.shown = nil
	_, _ = io.WriteString(c.Console, line) // the caller learns of a full disk from its writer
}
