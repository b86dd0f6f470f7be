package impair

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"fermata/nodeagent/fabric/frame"
)

const ms = time.Millisecond

func mac(guest string) frame.MAC { return frame.MAC{2, 0, 0, 0, 0, guest[0]} }

// rig is the line of guest c in a network with the guests a to d. It has its own clock.
type rig struct {
	t      *testing.T
	table  *Table
	memory *frame.Memory
	line   *Line
	now    Time

	sent              uint32
	got               []uint32 // numbers of the frames that have come out
	dropped, overflow uint64
}

func newRig(t *testing.T, rules ...Rule) *rig {
	t.Helper()
	r := &rig{t: t, table: new(Table), memory: new(frame.Memory), now: time.Hour}
	r.memory.SetLimit(1 << 30)
	r.line = NewLine(r.table, r.memory, "c", "net")
	for i, rule := range rules {
		r.begin(fmt.Sprint(i), rule)
	}
	return r
}

// begin begins a rule, which lasts for a minute unless it says otherwise.
func (r *rig) begin(id string, rule Rule) {
	r.t.Helper()
	if rule.ID = id; rule.For == 0 {
		rule.For = time.Minute
	}
	for _, g := range []string{"a", "b", "c", "d"} {
		rule.Cards = append(rule.Cards, Card{Guest: g, Network: "net", MAC: mac(g)})
	}
	if err := r.table.Begin(r.now, rule); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) note(result Result) {
	for _, fr := range result.Frames {
		r.got = append(r.got, binary.BigEndian.Uint32(fr.Data[frame.Min:]))
	}
	r.dropped += result.Dropped
	r.overflow += result.Overflow
}

// send sends frames of 100 bytes. All frames of a rig are numbered from 1.
func (r *rig) send(from string, count int) { r.sendSized(from, count, 100) }

func (r *rig) sendSized(from string, count, size int) {
	for range count {
		r.sent++
		data := make([]byte, size)
		binary.BigEndian.PutUint32(data[frame.Min:], r.sent)
		r.note(r.line.Pass(r.now, frame.Frame{Data: data, Sender: mac(from)}))
	}
}

// wait lets time pass. Like a port, it calls Advance only when the line asks for it.
func (r *rig) wait(d time.Duration) {
	until := r.now + d
	for r.line.Next() <= until {
		r.now = max(r.now, r.line.Next())
		r.note(r.line.Advance(r.now))
	}
	r.now = until
}

func (r *rig) end(id string) *Status {
	s := r.table.End(r.now, id)
	r.note(r.line.Advance(r.now))
	return s
}

// expect checks the frames that have come out since its last call.
func (r *rig) expect(when string, want ...uint32) {
	r.t.Helper()
	if !slices.Equal(r.got, want) {
		r.t.Errorf("%s: frames %v, want %v", when, r.got, want)
	}
	r.got = nil
}

func (r *rig) expectNoTrace() {
	r.t.Helper()
	if !r.line.Idle() || r.line.Next() != Never || r.line.Bytes() != 0 || r.memory.Used() != 0 {
		r.t.Errorf("idle: %t, next: %d, %d bytes; want an idle line", r.line.Idle(), r.line.Next(), r.memory.Used())
	}
}

func TestRule_CoversLinks(t *testing.T) {
	a, c := []string{"a"}, []string{"c"}
	for name, test := range map[string]struct {
		rule   Rule
		spared []uint32 // of the frames from a, b and a stranger
	}{
		"all":                   {Rule{}, []uint32{3}},
		"from a":                {Rule{From: a}, []uint32{2, 3}},
		"from c, both ways":     {Rule{From: c}, []uint32{3}},
		"from c, one way":       {Rule{From: c, OneWay: true}, []uint32{1, 2, 3}},
		"to c, one way":         {Rule{To: c, OneWay: true}, []uint32{3}},
		"from c to a":           {Rule{From: c, To: a}, []uint32{2, 3}},
		"between others":        {Rule{From: a, To: []string{"b"}}, []uint32{1, 2, 3}},
		"links":                 {Rule{Links: []Link{{"b", "c"}, {"c", "a"}}}, []uint32{1, 3}},
		"this network":          {Rule{Network: "net"}, []uint32{3}},
		"another network":       {Rule{Network: "other"}, []uint32{1, 2, 3}},
		"an address used twice": {Rule{Cards: []Card{{"x", "other", mac("x")}}}, []uint32{3}},
	} {
		test.rule.Action = Drop
		r := newRig(t, test.rule)
		for _, from := range []string{"a", "b", "x"} {
			r.send(from, 1)
		}
		r.expect(name, test.spared...)
	}
}

func TestDrop_SkipsAndCountsOnEachLink(t *testing.T) {
	r := newRig(t, Rule{Action: Drop, Skip: 1, Count: 2})
	r.send("a", 4)
	r.send("b", 4)
	r.expect("during the fault", 1, 4, 5, 8)
	if s := r.end("0"); *s != (Status{Hits: 4}) || r.dropped != 4 {
		t.Errorf("%+v and %d dropped frames, want 4 hits", s, r.dropped)
	}
	r.expectNoTrace()
}

func TestProbability_DependsOnSeedAndLinkOnly(t *testing.T) {
	const frames = 4000
	passed := func(seed uint64, from string, others int) (which []bool) {
		r := newRig(t, Rule{Action: Drop, Probability: 0.25, Seed: seed})
		for range frames {
			r.send("d", others)
			before := len(r.got)
			r.send(from, 1)
			which = append(which, len(r.got) > before)
		}
		if share := float64(r.dropped) / float64(r.sent); math.Abs(share-0.25) > 0.03 {
			t.Errorf("seed %d: %.3f of the frames were dropped, want 0.25", seed, share)
		}
		return which
	}
	first := passed(1, "a", 0)
	if !slices.Equal(first, passed(1, "a", 2)) {
		t.Error("the frames of another link have changed the choice")
	}
	if slices.Equal(first, passed(2, "a", 0)) || slices.Equal(first, passed(1, "b", 0)) {
		t.Error("another seed or link gives the same choice")
	}
}

func TestRule_EndsAtItsDeadline(t *testing.T) {
	for _, action := range []Action{Drop, Delay, Hold, Reorder, Duplicate, Corrupt, Throttle} {
		r := newRig(t, Rule{Action: action, For: time.Second, Delay: time.Hour, BytesPerSecond: 1})
		r.wait(time.Second - 1)
		r.send("a", 1)
		r.wait(1)
		if r.line.Len() != 0 {
			t.Errorf("%s: a frame still waits", action)
		}
		r.got = nil
		r.send("a", 2)
		r.expect(string(action), 2, 3)
		want := Status{Hits: 1}
		if action == Reorder { // nothing has overtaken its frame
			want.Hits = 0
		}
		if s := r.table.Read(r.now, "0"); *s != want {
			t.Errorf("%s: %+v, want %+v", action, s, want)
		}
		r.expectNoTrace()
	}
}

func TestDelay_KeepsOrderWithinItsBounds(t *testing.T) {
	r := newRig(t, Rule{Action: Delay, Delay: 10 * ms, Jitter: 5 * ms})
	seen := map[Time]bool{}
	for range 100 {
		r.send("a", 1)
		seen[r.line.Next()-r.now] = true
		r.send("a", 2)
		r.wait(10*ms - 1)
		r.expect("before the delay")
		r.wait(5*ms + 1)
		r.expect("after delay and jitter", r.sent-2, r.sent-1, r.sent)
	}
	if len(seen) < 90 {
		t.Errorf("only %d different delays", len(seen))
	}
}

func TestHold_ReleasesInOrder(t *testing.T) {
	r := newRig(t, Rule{Action: Hold, From: []string{"a"}})
	r.send("a", 2)
	r.send("b", 1)
	r.expect("during the fault", 3)
	r.table.End(r.now, "0")
	r.send("a", 1) // before anybody has called Advance
	r.expect("afterwards", 1, 2, 4)
	r.expectNoTrace()
}

func TestReorder_SwapsOrGivesUp(t *testing.T) {
	r := newRig(t, Rule{Action: Reorder, Delay: 10 * ms})
	r.send("a", 5)
	r.send("b", 1)
	r.wait(10*ms - 1)
	r.expect("while frames wait", 2, 1, 4, 3)
	r.wait(1)
	slices.Sort(r.got)
	r.expect("when nothing has overtaken them", 5, 6)
}

func TestDuplicate_CopiesNoCopy(t *testing.T) {
	r := newRig(t, Rule{Action: Duplicate}, Rule{Action: Duplicate, Count: 1}, Rule{Action: Duplicate, Count: 1})
	r.send("a", 2)
	r.expect("three rules", 1, 1, 1, 1, 2, 2)
}

func TestThrottle_PacesEachLink(t *testing.T) {
	r := newRig(t, Rule{Action: Throttle, BytesPerSecond: 10_000})
	r.wait(time.Second) // an idle link saves nothing up
	r.send("a", 3)
	r.wait(5 * ms)
	r.send("b", 1)
	for _, want := range []uint32{1, 4, 2} {
		r.wait(5*ms - 1)
		r.expect("too early")
		r.wait(1)
		r.expect("in time", want)
	}
	r.end("0")
	r.expect("at the end", 3)
	r.expectNoTrace()
}

func TestReport_CountsEffectsForBothEnds(t *testing.T) {
	for name, test := range map[string]struct {
		rule Rule
		want map[string]uint64
	}{
		"drop":         {Rule{Action: Drop}, map[string]uint64{"a": 3, "b": 1, "c": 4}},
		"reorder":      {Rule{Action: Reorder, Delay: ms}, map[string]uint64{"a": 1, "c": 1}},
		"a fast link":  {Rule{Action: Throttle, BytesPerSecond: 1 << 30}, nil},
		"a tight link": {Rule{Action: Throttle, BytesPerSecond: 150_000}, map[string]uint64{"a": 2, "c": 2}},
	} {
		r := newRig(t, test.rule)
		r.send("a", 3)
		r.send("b", 1)
		if got := r.table.Report(r.now, "0", false); !maps.Equal(got.Guests, test.want) || got.Hits != test.want["c"] {
			t.Errorf("%s: %+v, want %v", name, got, test.want)
		}
	}
}

func TestStages_AddUpAndKeepOrder(t *testing.T) {
	r := newRig(t, Rule{Action: Delay, Delay: 10 * ms}, Rule{Action: Delay, Delay: 20 * ms})
	r.send("a", 1)
	r.wait(30*ms - 1)
	r.expect("before both delays")
	r.wait(1)
	r.expect("after both delays", 1)

	r.send("a", 1)
	r.wait(15 * ms)
	r.send("a", 1)
	if w := r.line.Waiting(); len(w) != 2 || w[0].Rule != 2 || w[1].Rule != 1 {
		t.Errorf("waiting: %+v, want the frame of the second stage first", w)
	}
	r.table.Expire(r.now)
	r.note(r.line.Advance(r.now))
	r.expect("when both end at once", 2, 3)
	r.expectNoTrace()
}

func TestLine_BoundsWaitingFrames(t *testing.T) {
	const size = 1<<16 - 64 // costs 64 KiB
	for name, test := range map[string]struct {
		rule   Rule
		memory int64
		kept   [2]int // of a, and then of b
	}{
		"a link":           {Rule{Action: Hold}, 1 << 30, [2]int{MaxWaiting >> 16, 1}},
		"a throttled link": {Rule{Action: Throttle, BytesPerSecond: 1 << 20}, 1 << 30, [2]int{16, 1}},
		"a very slow link": {Rule{Action: Throttle, BytesPerSecond: 1}, 1 << 30, [2]int{1, 1}},
		"the node":         {Rule{Action: Hold}, 4 << 20, [2]int{16, 0}},
	} {
		r := newRig(t, test.rule)
		r.memory.SetLimit(test.memory)
		r.sendSized("a", 300, size)
		r.sendSized("b", 1, size)
		kept := test.kept[0] + test.kept[1]
		s := r.end("0")
		if len(r.got) != kept || r.overflow != uint64(301-kept) || *s != (Status{Hits: 301, Overflow: r.overflow}) {
			t.Errorf("%s: %d frames kept, %d dropped, %+v; want %d kept", name, len(r.got), r.overflow, s, kept)
		}
		r.expectNoTrace()
		if !r.memory.HasRoomForFaults() {
			t.Errorf("%s: the memory for faults was not released", name)
		}
	}
}

func TestBegin_RefusesAndRepeats(t *testing.T) {
	var table Table
	for name, rule := range map[string]Rule{
		"no ID":       {Action: Drop},
		"action":      {ID: "x", Action: "melt"},
		"protocol":    {ID: "x", Action: Drop, Protocol: "sctp"},
		"jitter":      {ID: "x", Action: Delay, Jitter: -1},
		"time":        {ID: "x", Action: Drop, For: Never},
		"probability": {ID: "x", Action: Drop, Probability: math.NaN()},
		"rate":        {ID: "x", Action: Throttle},
	} {
		if !errors.Is(table.Check(rule), ErrRefused) || !errors.Is(table.Begin(0, rule), ErrRefused) {
			t.Errorf("%s: the rule was not refused", name)
		}
	}
	for i := range 2 * MaxRules {
		if err := table.Begin(0, Rule{ID: fmt.Sprint(i / 2), Action: Drop, For: 1}); err != nil {
			t.Fatal(err)
		}
	}
	more := Rule{ID: "more", Action: Drop}
	if err := table.Begin(0, more); !errors.Is(err, ErrRefused) {
		t.Errorf("one rule too many: %v", err)
	}
	if table.End(0, "7") == nil || table.Read(0, "7") != nil || table.Begin(0, more) != nil {
		t.Error("an ended rule has not made room")
	}
}

// A run that is frozen and resumed after every frame must not differ from one that is not.
func TestResume_ChangesNothing(t *testing.T) {
	run := func(between func(*rig)) ([]uint32, Status) {
		r := newRig(t,
			Rule{Action: Hold, Count: 3}, Rule{Action: Drop, Probability: 0.2}, Rule{Action: Duplicate, Probability: 0.2},
			Rule{Action: Delay, Delay: ms, Jitter: 4 * ms}, Rule{Action: Duplicate, Count: 30},
			Rule{Action: Reorder, Probability: 0.2, Delay: 3 * ms}, Rule{Action: Throttle, BytesPerSecond: 90_000})
		for i := range 100 {
			r.send("a", 1)
			if i == 50 {
				r.table.End(r.now, "0") // its frames outlive it
			}
			between(r)
			r.note(r.line.Advance(r.now))
			r.wait(ms)
		}
		r.wait(time.Minute)
		status := r.table.Read(r.now, "6")
		r.expectNoTrace()
		return r.got, *status
	}
	want, wantStatus := run(func(*rig) {})
	got, status := run(func(r *rig) {
		var b bytes.Buffer
		var state, decoded struct {
			Table  State
			Frames []Waiting
		}
		state.Table, state.Frames = r.table.Freeze(), r.line.Waiting()
		err := errors.Join(gob.NewEncoder(&b).Encode(state), gob.NewDecoder(&b).Decode(&decoded))
		r.line.Clear()
		r.table = new(Table)
		if err := errors.Join(err, r.table.Resume(r.now, decoded.Table)); err != nil {
			t.Fatal(err)
		}
		r.line = NewLine(r.table, r.memory, "c", "net")
		r.line.Resume(decoded.Frames)
	})
	if !slices.Equal(got, want) || status != wantStatus || len(want) < 80 {
		t.Errorf("resumed: %v, %+v\nwant:    %v, %+v", got, status, want, wantStatus)
	}
}
