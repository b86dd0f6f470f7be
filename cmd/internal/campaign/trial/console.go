package trial

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/retryable"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/text"
)

const (
	// maxLine is the length at which a line of a console is broken.
	maxLine = 64 << 10
	// releaseTime is how long a node may take to notice that the last visit has left a console.
	releaseTime = 2 * time.Second
)

// errEnough ends the reading of a console.
var errEnough = errors.New("enough")

// lines passes each line that is written to it to see, without its end and without escape sequences. Once see returns
// false, Write returns errEnough.
type lines struct {
	see    func(line string) (more bool)
	filter text.Filter
	rest   []byte
}

func (l *lines) Write(p []byte) (int, error) {
	l.rest = l.filter.Append(l.rest, p)
	for {
		line, rest, whole := bytes.Cut(l.rest, []byte("\n"))
		if !whole && len(line) < maxLine {
			return len(p), nil
		}
		if l.rest = rest; !l.see(strings.Trim(string(line), "\r")) {
			return len(p), errEnough
		}
	}
}

// console is the serial port of a guest. A visit attaches to it to type, and for the patterns of faults, because a
// node passes on the output at once only then. Steps read the node's log instead, in which each byte has a position.
type console struct {
	read atomic.Uint64          // a position that the log has reached
	from atomic.Pointer[typing] // where steps that type nothing begin to look
	keys keyboard
	turn chan struct{} // holds a value while somebody uses conn
	conn *attach.Conn  // nil: not attached yet
}

func (v *visit) consoleOf(guest string) *console {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.consoles[guest] == nil {
		v.consoles[guest] = &console{turn: make(chan struct{}, 1)}
		v.consoles[guest].from.Store(&typing{guest: guest})
	}
	return v.consoles[guest]
}

// attach makes sure that the visit is attached to a console, and types input there.
func (v *visit) attach(ctx context.Context, guest, input string) (err error) {
	c := v.consoleOf(guest)
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if c.conn == nil {
		if c.conn, err = v.dialConsole(ctx, guest); err != nil {
			return err
		}
	}
	conn := c.conn
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // a guest may take no input
	if _, err = io.WriteString(conn, input); err != nil {
		c.conn = nil
	}
	return err
}

func (v *visit) dialConsole(ctx context.Context, guest string) (conn *attach.Conn, err error) {
	life, end := context.WithCancel(v.life)
	defer context.AfterFunc(ctx, end)()
	err = retryable.Busy.Retry(life, retryable.Pace{Pause: firstPause, Patience: releaseTime}, func() (err error) {
		conn, err = attach.Dial(life, v.Operator, &api.AttachTarget{Cluster: v.Cluster, Guest: guest, Console: true})
		return err
	})
	if err != nil {
		end()
		return nil, err
	}
	v.ended.Go(func() {
		defer end()
		// If the connection breaks, patterns are not found, and that makes their trial inconclusive.
		echoes := v.consoleOf(guest).keys.echoesAfter(0)
		_, _ = io.Copy(&lines{see: func(line string) bool {
			_, echo := echoes.strip(line)
			return echo || v.show(guest, line)
		}}, conn)
	})
	return conn, nil
}

// readLog copies the log of a console from a position on. It returns the position that it has reached, and what the
// log lacks.
func (v *visit) readLog(
	ctx context.Context, guest string, from uint64, follow bool, to io.Writer,
) (end uint64, gap remote.Gap, err error) {
	req := &api.ConsoleRequest{Cluster: v.Cluster, Guest: guest, Offset: from, Follow: follow}
	end, err = remote.ReadConsole(ctx, v.Operator, req, func(data []byte, g remote.Gap) error {
		gap = remote.Gap{Skipped: gap.Skipped + g.Skipped, Incomplete: g.Incomplete}
		_, err := to.Write(data)
		return err
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return end, gap, err
}

// endOfLog returns the position that the log of a console has reached.
func (v *visit) endOfLog(ctx context.Context, guest string) (uint64, error) {
	c := v.consoleOf(guest)
	end, _, err := v.readLog(ctx, guest, c.read.Load(), false, io.Discard)
	c.read.Store(end)
	return end, err
}

// readWholeLog is for what only the console records.
func (v *visit) readWholeLog(ctx context.Context, guest string, to io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	_, gap, err := v.readLog(ctx, guest, 0, false, to)
	return cmp.Or(gap.Err(guest), err)
}

// followLog is readLog with follow. A node looks at a followed log only every 100 ms, but at once for a new call. So
// followLog makes one when hint says that there is something to see.
func (v *visit) followLog(
	ctx context.Context, guest string, from uint64, hint <-chan sighting, to io.Writer,
) (gap remote.Gap, err error) {
	first, again := context.WithCancel(ctx)
	defer again()
	v.ended.Go(func() {
		select {
		case <-hint:
			again()
		case <-first.Done():
		}
	})
	from, gap, err = v.readLog(first, guest, from, true, to)
	if err == nil || first.Err() == nil || ctx.Err() != nil {
		return gap, err
	}
	_, later, err := v.readLog(ctx, guest, from, true, to)
	return cmp.Or(gap, later), err
}

// hideSoFar lets steps see only what the consoles show from now on, as a rewind does.
func (v *visit) hideSoFar(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	together(v.Guests, func(guest string) {
		c := v.consoleOf(guest)
		end, _, err := v.readLog(ctx, guest, c.from.Load().from, false, io.Discard)
		if c.from.Store(&typing{guest, end, len(c.keys.typed())}); err != nil {
			v.lose(oneLine(fmt.Sprintf("the console of %s cannot be read: %v", guest, err)))
		}
	})
}

// showAll undoes hideSoFar.
func (v *visit) showAll() {
	for _, guest := range v.Guests {
		v.consoleOf(guest).from.Store(&typing{guest: guest})
	}
}

// useConsole does a step with Type, Expect or Forbid in one guest.
func (v *visit) useConsole(ctx context.Context, s scenario.Step, guest string) result {
	if s.Type == "" {
		return v.scan(ctx, s, *v.consoleOf(guest).from.Load(), nil)
	}
	answer := &watch{pattern: s.Expect, guests: []string{guest}, found: make(chan sighting, 1)}
	if s.Expect != nil {
		defer v.addWatch(answer)()
	}
	switch t, err := v.typeLine(ctx, s, guest); {
	case err != nil:
		return unknown("cannot type: %v", err)
	case s.Expect == nil:
		return result{verdict: outcome.Pass, ran: true}
	default:
		return v.scan(ctx, s, t, answer.found)
	}
}

// typing says where the answer to a typed line is.
type typing struct {
	guest   string
	from    uint64 // position in the log
	earlier int    // lines that were typed before it
}

func (v *visit) typeLine(ctx context.Context, s scenario.Step, guest string) (t typing, err error) {
	c, input := v.consoleOf(guest), scenario.Expand(s.Type, v.varsOf(guest))
	if t.guest = guest; s.Expect != nil {
		t.from, err = v.endOfLog(ctx, guest)
	}
	if t.earlier = c.keys.add(input); err == nil {
		err = v.attach(ctx, guest, input+"\n")
	}
	return t, err
}

// scan looks for the patterns of a step. It skips the echo of the lines that were typed, which often contain them.
func (v *visit) scan(ctx context.Context, s scenario.Step, at typing, hint <-chan sighting) result {
	output, r, guest, from := &tail{limit: tailBytes}, result{ran: true}, at.guest, at.from
	echoes, own := v.consoleOf(guest).keys.echoesAfter(at.earlier), len(linesOf(s.Type))
	seen := &lines{see: func(line string) bool {
		before, echo := echoes.strip(line)
		if !echo {
			_, _ = fmt.Fprintln(output, line) // a tail never fails
		}
		switch {
		case echo && own > 0: // what precedes a step's own line is no part of its answer
			own--
		case s.Forbid != nil && (echo && matchesBeside(s.Forbid, line, before) || !echo && s.Forbid.MatchString(line)):
			r.verdict, r.reason = outcome.Fail, "the console shows "+verdict.Quote(line)
		case s.Expect != nil && !echo && s.Expect.MatchString(line):
			r.verdict = outcome.Pass
		}
		return r.verdict == ""
	}}
	var gap remote.Gap
	var err error
	if s.Expect != nil {
		gap, err = v.followLog(ctx, guest, from, hint, seen)
	} else if _, gap, err = v.readLog(ctx, guest, from, false, seen); r.verdict == "" && err == nil {
		if len(seen.rest) > 0 { // a guest that dies may not end its last line
			seen.see(string(seen.rest))
		}
		r.verdict = cmp.Or(r.verdict, outcome.Pass)
	}
	switch missing := gap.Err(guest); {
	case missing != nil && (r.verdict == "" || r.verdict == outcome.Pass && s.Forbid != nil):
		r = unknown("%v", missing)
	case r.verdict != "":
	case s.Expect != nil && expired(ctx):
		r = overdue(s, "the console has not shown "+verdict.Quote(s.Expect.String()), "")
	case s.Expect != nil && ctx.Err() != nil:
		r = cutShort("")
	case err == nil:
		r = unknown("the guest has ended")
	default:
		r = unknown("cannot read the console: %v", err)
	}
	r.output = output.String()
	return r
}

// expired reports whether the deadline of ctx has passed. A server may notice that before ctx does.
func expired(ctx context.Context) bool {
	deadline, set := ctx.Deadline()
	return set && time.Until(deadline) < time.Millisecond
}
