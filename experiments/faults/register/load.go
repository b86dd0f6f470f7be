package main

import (
	"fmt"
	"io"
	"sync"
	"time"
)

// register is a member as a client sees it. After an error, a write may or may not take effect.
type register interface {
	write(value uint64) error
	read() (uint64, error)
}

// load is a client that is the only writer, and does one operation at a time.
type load struct {
	members [members]register

	mu      sync.Mutex // held for a whole run
	written uint64     // the last value that it has tried to write
	known   uint64     // the largest value that was confirmed or read; no read may return less
}

// run writes through one member, waits for gap, and reads through the other two. Each step takes the next member. The
// last reads are repeated until one succeeds, so that a run never ends without having checked anything.
func (l *load) run(out io.Writer, steps int, gap time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for step := range steps {
		l.written++
		err := l.members[step%members].write(l.written)
		if err == nil {
			l.known = l.written
		} else {
			fmt.Fprintf(out, "write %d through member %d: %v\n", l.written, 1+step%members, err)
		}
		fmt.Fprintln(out, "step", 1+step, "has written")
		for {
			time.Sleep(gap)
			first, second := l.check(out, (step+2)%members), l.check(out, (step+1)%members)
			if first == nil || second == nil || step < steps-1 {
				break
			}
		}
	}
}

func (l *load) check(out io.Writer, member int) error {
	value, err := l.members[member].read()
	if err != nil {
		return err
	}
	if value < l.known {
		fmt.Fprintf(out, "STALE READ: member %d returns %d after %d\n", 1+member, value, l.known)
	}
	l.known = max(l.known, value)
	return nil
}
