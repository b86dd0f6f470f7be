package impair

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/injection"
)

// MaxWaiting limits the frames that one rule keeps for one card from one sender. It is more than the 6 MiB that one TCP
// connection has in flight with the defaults of Linux (tcp(7)). A throttled link keeps only those of one second.
//
// Further frames are dropped. Nobody waits for room, because that would hold up the sender's other links, and the
// markers of a cut.
const MaxWaiting = 16 << 20

// noticeable is the least delay that counts as a hit of Throttle.
const noticeable = time.Millisecond

// Never is the time of an event that does not come.
const Never Time = math.MaxInt64

// Line applies the rules of a table to the frames for one card, and keeps the frames that must wait.
//
// Concurrency: the owner must synchronise all calls.
type Line struct {
	table          *Table
	memory         *frame.Memory
	guest, network string
	host           bool // only rules with Host apply

	lanes   []*lane // in the order of compare
	frames  int     // in all lanes
	bytes   int     // their cost
	next    Time    // no lane has anything to do earlier, unless a rule is ended
	endings uint64  // Table.endings when next was computed
	result  Result  // of the present call
}

// Result is the outcome of one call.
type Result struct {
	Frames   []frame.Frame // for the card, in order; valid until the next call
	Dropped  uint64        // on purpose
	Overflow uint64        // dropped because too many frames waited
	Hits     []Hit         // valid until the next call
}

// Hit is a frame, as it was before a rule had an effect on it.
type Hit struct {
	Frame  frame.Frame
	From   string // guest
	Rule   string // its ID
	Action Action
}

// lane holds the frames of one sender that wait in one stage.
type lane struct {
	stage *stage
	from  string
	queue frame.Queue[transit]
}

func (l *lane) compare(number uint64, from string) int {
	return cmp.Or(cmp.Compare(l.stage.Number, number), strings.Compare(l.from, from))
}

// transit is a frame on its way through the stages.
type transit struct {
	frame.Frame
	due  Time // when it leaves its lane
	copy bool // a rule has made it; no other rule copies it again, or n rules would make 2ⁿ frames
}

// NewLine returns the line of a guest's card in a network. It charges waiting frames to memory.
func NewLine(t *Table, memory *frame.Memory, guest, network string) *Line {
	return &Line{table: t, memory: memory, guest: guest, network: network, next: Never}
}

// NewHostLine returns the line for the frames from the guests of a network to the host; see Rule.Host.
func NewHostLine(t *Table, memory *frame.Memory, network string) *Line {
	l := NewLine(t, memory, injection.Host, network)
	l.host = true
	return l
}

// Idle reports whether frames may bypass the line, because it would do nothing to them.
func (l *Line) Idle() bool { return l.frames == 0 && !l.table.Active() }

// Len returns the number of waiting frames.
func (l *Line) Len() int { return l.frames }

// Bytes returns the cost of the waiting frames.
func (l *Line) Bytes() int { return l.bytes }

// Next returns when Advance must be called, or Never.
func (l *Line) Next() Time { return l.next }

// Cushioned reports whether a rule forbids senders to wait for the card's guest; see Rule.Cushion.
func (l *Line) Cushioned(now Time) bool {
	if !l.table.Active() {
		return false
	}
	l.table.mu.Lock()
	defer l.table.mu.Unlock()
	return l.cushion(now) != nil
}

// Deaf reports whether a rule drops all frames for the card's guest; see Rule.Deaf.
func (l *Line) Deaf(now Time) bool {
	l.table.mu.Lock()
	defer l.table.mu.Unlock()
	return slices.ContainsFunc(l.table.stages, func(s *stage) bool {
		return s.Rule.Deaf && s.Rule.Cushion == l.guest && now < s.Until
	})
}

// Overflows reports whether a cushioned card has to drop a frame, with which so many bytes would wait. It counts that.
func (l *Line) Overflows(now Time, bytes int) bool {
	if bytes <= MaxWaiting && !l.memory.IsHalfUsed() {
		return false
	}
	l.table.mu.Lock()
	defer l.table.mu.Unlock()
	if s := l.cushion(now); s != nil {
		s.Status.Overflow++
	}
	return true
}

func (l *Line) cushion(now Time) *stage {
	for _, s := range l.table.stages {
		if s.Rule.Cushion != "" && s.Rule.Cushion == l.guest && now < s.Until {
			return s
		}
	}
	return nil
}

// Pass takes a frame for the card, and may keep its bytes. It first does what Advance does.
func (l *Line) Pass(now Time, fr frame.Frame) Result {
	l.table.mu.Lock()
	defer l.table.mu.Unlock()
	l.advance(now)
	l.pass(now, transit{Frame: fr}, 0)
	return l.result
}

// Advance lets the frames go whose time has come, or whose rule has ended.
func (l *Line) Advance(now Time) Result {
	l.table.mu.Lock()
	defer l.table.mu.Unlock()
	l.advance(now)
	return l.result
}

// advance begins a new result.
//
// Preconditions: Table.mu is held. The same holds for pass, strike and keep.
func (l *Line) advance(now Time) {
	clear(l.result.Frames)
	clear(l.result.Hits)
	l.result = Result{Frames: l.result.Frames[:0], Hits: l.result.Hits[:0]}
	if max(cap(l.result.Frames), cap(l.result.Hits)) > keepResult {
		l.result = Result{}
	}
	l.table.expire(now)
	if now < l.next && l.endings == l.table.endings {
		return
	}
	// Later stages have the older frames, so they go first. pass inserts lanes only behind the present one.
	for i := len(l.lanes) - 1; i >= 0; i-- {
		w := l.lanes[i]
		for w.queue.Len() > 0 && (!w.stage.Status.Active || w.queue.At(0).due <= now) {
			l.pass(now, l.take(w), w.stage.Number)
		}
	}
	l.lanes = slices.DeleteFunc(l.lanes, func(w *lane) bool { return w.queue.Len() == 0 })
	l.next, l.endings = Never, l.table.endings
	for _, w := range l.lanes {
		l.next = min(l.next, w.queue.At(0).due)
	}
}

// keepResult is the largest list of frames whose memory the next result uses again.
const keepResult = 64

// pass takes a frame through the stages that follow the one with a number.
func (l *Line) pass(now Time, fr transit, after uint64) {
	for _, s := range l.table.stages {
		if s.Number <= after || !s.Status.Active || l.host && !s.Rule.Host {
			continue
		}
		link, covered := s.scope.linkOf(address{l.network, fr.Sender}, l.guest)
		if !covered {
			continue
		}
		if p := s.progress(link); p.matches(&s.Rule, fr.Data) && l.strike(now, s, link.From, p, &fr) {
			return
		}
	}
	l.result.Frames = append(l.result.Frames, fr.Frame)
}

// strike applies a stage to a matching frame. It returns true if it has taken charge of the frame.
func (l *Line) strike(now Time, s *stage, from string, p *Progress, fr *transit) (taken bool) {
	r := &s.Rule
	chosen := p.choose(r)
	hit := func(fr frame.Frame) {
		p.Effects++
		s.Status.Hits++
		l.result.Hits = append(l.result.Hits, Hit{Frame: fr, From: from, Rule: r.ID, Action: r.Action})
	}
	if r.Action == Reorder {
		if i, found := l.find(s, from); found && l.lanes[i].queue.Len() > 0 {
			overtaken := l.take(l.lanes[i])
			hit(overtaken.Frame)
			l.pass(now, *fr, s.Number)
			l.pass(now, overtaken, s.Number)
			return true
		}
	}
	if !chosen || r.Action == Duplicate && fr.copy {
		return false
	}
	if p.Hits++; r.Action != Reorder && r.Action != Throttle {
		hit(fr.Frame)
	}
	switch r.Action {
	case Drop:
		l.result.Dropped++
	case Corrupt:
		fr.Data = corrupted(fr.Data, p.random(forEffect))
		return false
	case Duplicate:
		l.pass(now, *fr, s.Number)
		fr.copy = true
		return false
	case Hold:
		l.keep(s, from, *fr, Never, MaxWaiting)
	case Delay, Reorder:
		l.keep(s, from, *fr, now+r.Delay+Time(p.random(forEffect)%uint64(r.Jitter+1)), MaxWaiting)
	case Throttle:
		due := max(now, p.BusyUntil) + Time(uint64(len(fr.Data))*uint64(time.Second)/r.BytesPerSecond)
		kept := l.keep(s, from, *fr, due, int(min(r.BytesPerSecond, MaxWaiting)))
		if kept {
			p.BusyUntil = due
		}
		if !kept || due-now >= noticeable {
			hit(fr.Frame)
		}
	}
	return true
}

// keep lets a frame wait until it is due and all earlier frames of its lane have gone. It returns false if it has
// dropped the frame, because the node has no memory for it, or it and others in the lane would exceed limit.
func (l *Line) keep(s *stage, from string, fr transit, due Time, limit int) bool {
	w := l.lane(s, from)
	if w.queue.Len() > 0 && w.queue.Bytes()+fr.Cost() > limit || !l.memory.HasRoomForFaults() {
		s.Status.Overflow++
		l.result.Overflow++
		return false
	}
	fr.due = min(due, s.Until)
	l.put(w, fr)
	return true
}

func (l *Line) find(s *stage, from string) (int, bool) {
	return slices.BinarySearchFunc(l.lanes, from, func(w *lane, from string) int { return w.compare(s.Number, from) })
}

// lane returns a lane, which it makes if necessary.
func (l *Line) lane(s *stage, from string) *lane {
	i, found := l.find(s, from)
	if !found {
		l.lanes = slices.Insert(l.lanes, i, &lane{stage: s, from: from, queue: frame.NewQueue[transit](l.memory)})
	}
	return l.lanes[i]
}

func (l *Line) put(w *lane, fr transit) {
	w.queue.PushBack(fr)
	l.count(fr, 1)
	l.next = min(l.next, w.queue.At(0).due)
}

func (l *Line) take(w *lane) transit {
	fr := w.queue.PopFront()
	l.count(fr, -1)
	return fr
}

func (l *Line) count(fr transit, change int) {
	l.frames += change
	l.bytes += change * fr.Cost()
	l.memory.ChargeFaults(change * fr.Cost())
}

// Clear drops all waiting frames.
func (l *Line) Clear() {
	for _, w := range l.lanes {
		w.queue.Clear()
	}
	l.memory.ChargeFaults(-l.bytes)
	l.lanes, l.frames, l.bytes, l.next = nil, 0, 0, Never
}
