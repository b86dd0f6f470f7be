package main

import (
	"fmt"
	"time"

	"fermata/experiments/walk/internal/image/content"
)

// witness draws the program's random numbers, and remembers the first thing that was wrong.
type witness struct {
	state uint64
	what  string
	where int
}

// stir makes each future of a checkpoint a different one.
func (w *witness) stir() { w.state ^= uint64(time.Now().UnixNano()) }

func (w *witness) draw() uint64 {
	w.state += 0x9e3779b97f4a7c15
	return content.Mix(w.state)
}

func (w *witness) below(n int) int { return int(w.draw() % uint64(n)) }

func (w *witness) wrong(what string, where int) {
	if w.what == "" {
		w.what, w.where = what, where
	}
}

// failed reports whether there is an error, which counts as wrong. The console gets the first.
func (w *witness) failed(what string, where int, err error) bool {
	if err != nil && w.what == "" {
		fmt.Printf("\n%v\n", err)
		w.wrong(what, where)
	}
	return err != nil
}

// testimony returns the last two fields of an answer.
func (w *witness) testimony() string {
	if w.what == "" {
		return "0 -"
	}
	return fmt.Sprint(w.where, " ", w.what)
}
