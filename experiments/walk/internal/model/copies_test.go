package model

import (
	"errors"
	"testing"
	"time"
)

func second(n int64) time.Time { return time.Unix(n, 0) }

// qemu returns a copy that was started at the first time, and resumed and paused in turn at the others.
func qemu(guest, node string, born int64, changes ...int64) Copy {
	c := Copy{Cluster: "w", Guest: guest, Node: node, Life: Span{From: second(born)}}
	for i, at := range changes {
		c.Note(i%2 == 0, second(at))
	}
	return c
}

func ended(c Copy, at int64) Copy {
	c.Life.To = second(at)
	return c
}

func confirmed(c Copy, at int64) Copy {
	c.Confirm(second(at))
	return c
}

func TestJudge_Copies(t *testing.T) {
	runs, moved := qemu("g1", "n1", 1, 2), qemu("g1", "n2", 20, 21)
	stands := qemu("g2", "n2", 1, 2, 20, 40)
	leave := func(from, to int64, apart bool) []Leave {
		return []Leave{{Span: Span{second(from), second(to)}, Cluster: "w", Apart: apart}}
	}
	reports := func(pause time.Duration) []Checkpoint {
		k := taken(19, false)
		k.Cut.To, k.Pauses = second(30), map[string]time.Duration{"g1": pause}
		return []Checkpoint{k}
	}
	for name, c := range map[string]struct {
		turn Turn
		want Kind
	}{
		"news of an end is late": {Turn{Copies: []Copy{ended(runs, 22), moved}}, ""},
		"old copy still runs":    {Turn{Copies: []Copy{ended(confirmed(runs, 22), 23), moved}}, SecondCopy},
		"old copy is resumed":    {Turn{Copies: []Copy{ended(qemu("g1", "n1", 1, 2, 18, 22), 23), moved}}, SecondCopy},
		"its node is away":       {Turn{Copies: []Copy{confirmed(runs, 22), moved}, Unended: []string{"n1"}}, ""},
		"the other node is away": {Turn{Copies: []Copy{confirmed(runs, 22), moved}, Unended: []string{"n2"}}, SecondCopy},

		"short stand":      {Turn{Copies: []Copy{runs, qemu("g2", "n2", 1, 2, 20, 27)}}, ""},
		"long stand":       {Turn{Copies: []Copy{stands}}, LongPause},
		"before the turn":  {Turn{Copies: []Copy{qemu("g2", "n2", 1, 12)}}, ""},
		"until its end":    {Turn{Copies: []Copy{ended(qemu("g2", "n2", 1, 2, 20), 40)}}, LongPause},
		"with leave":       {Turn{Copies: []Copy{stands}, Leaves: leave(19, 35, false)}, ""},
		"beyond its leave": {Turn{Copies: []Copy{stands}, Leaves: leave(19, 25, false)}, LongPause},
		"half paused":      {Turn{Copies: []Copy{runs, stands}, Leaves: leave(19, 41, false)}, HalfPaused},
		"held by a fault":  {Turn{Copies: []Copy{runs, stands}, Leaves: leave(19, 41, true)}, ""},
		"woken soon after one": {
			Turn{Copies: []Copy{qemu("g1", "n1", 1, 2, 20, 36), stands}, Leaves: leave(19, 41, false)}, "",
		},

		"pause as reported": {Turn{Copies: []Copy{qemu("g1", "n1", 1, 2, 20, 21)}, Taken: reports(time.Second)}, ""},
		"pause is understated": {
			Turn{Copies: []Copy{qemu("g1", "n1", 1, 2, 20, 22)}, Taken: reports(time.Second)}, LongPause,
		},
	} {
		c.turn.Span, c.turn.MaxStand, c.turn.Listed = Span{second(10), second(50)}, 8*time.Second, c.turn.Taken
		var got Kind
		err := New(nil).Judge(c.turn)
		if f, found := errors.AsType[*Finding](err); found {
			got = f.Kind
		}
		if got != c.want {
			t.Errorf("%s: found %v, want %q", name, err, c.want)
		}
	}
}
