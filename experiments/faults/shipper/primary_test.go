package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// memory is a segment whose next write can fail.
type memory struct {
	values [slots]uint64
	fails  *bool
}

func (m *memory) read(number uint64) (uint64, error) { return m.values[number%slots], nil }

func (m *memory) write(number, value uint64) error {
	if *m.fails {
		*m.fails = false
		return errors.New("I/O error")
	}
	m.values[number%slots] = value
	return nil
}

// mishaps each strike one write or one message: on the primary's disk, the standby's, and the way there and back.
var mishaps = []string{"disk1", "disk2", "drop1", "drop2", "corrupt1", "corrupt2", "duplicate1", "duplicate2"}

// logAfter runs both programs through mishaps, with time to recover from each.
func logAfter(planted bool, path []string) string {
	var log strings.Builder
	var due []func()
	pending := map[string]*bool{}
	for _, name := range mishaps {
		pending[name] = new(false)
	}
	strikes := func(name string) (yes bool) { yes, *pending[name] = *pending[name], false; return yes }
	link := func(from string, receive func(message)) func(message) {
		return func(m message) {
			data := m.marshal()
			switch deliver := func() { receive(unmarshal(data)) }; {
			case strikes("drop" + from):
			case strikes("duplicate" + from):
				due = append(due, deliver, deliver)
			case strikes("corrupt" + from):
				data[9] ^= 1
				fallthrough
			default:
				due = append(due, deliver)
			}
		}
	}
	logf := func(format string, args ...any) { fmt.Fprintf(&log, format+"\n", args...) }
	s := &standby{copied: &memory{fails: pending["disk2"]}, logf: logf}
	disk := [2]segment{&memory{fails: pending["disk1"]}, &memory{fails: pending["disk1"]}}
	p := newPrimary(disk, planted, link("1", s.receive), logf)
	s.send = link("2", p.receive)
	p.obey("write")
	for i := -1; i <= len(path); i++ {
		if i == len(path) {
			p.obey("wait")
		} else if i >= 0 {
			*pending[path[i]] = true
		}
		for range 2 * batch {
			for p.tick(); len(due) > 0; due = due[1:] {
				due[0]()
			}
		}
	}
	return log.String()
}

func TestBug_NeedsThreeFaultsInOrder(t *testing.T) {
	paths, wrong := [][]string{nil}, [][]string{}
	for ; len(paths) > 0; paths = paths[1:] {
		path := paths[0]
		if log := logAfter(false, path); strings.Contains(log, "WRONG") || !strings.Contains(log, "ok caught up") {
			t.Fatalf("after %v, the repaired program logs:\n%s", path, log)
		}
		if len(path) <= 3 && strings.Contains(logAfter(true, path), "WRONG RECORD") {
			wrong = append(wrong, path)
		}
		for i := 0; i < len(mishaps) && len(path) < 4; i++ {
			paths = append(paths, append(slices.Clone(path), mishaps[i]))
		}
	}
	if got := fmt.Sprint(wrong); got != "[[disk1 drop1 disk2]]" {
		t.Errorf("the bug shows after %s", got)
	}
}
