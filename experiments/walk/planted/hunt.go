package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"fermata/experiments/walk/internal/model"
)

// stepsOfSeed is small, because a seed may lack a setting that a bug needs.
const stepsOfSeed = 25

// hunt lets the walk look for bugs, one seed after the other.
type hunt struct {
	seed  uint64 // the first
	slow  int
	limit time.Duration // for each bug
	dir   string        // holds the walk, and takes binaries
	logs  string        // takes those of seeds with a finding; empty: dir does
	note  func(format string, args ...any)
}

// catch says how the walk has found a bug.
type catch struct {
	Bug string `json:"bug"`
	model.Finding
	Seed    uint64  `json:"seed"`
	Steps   int     `json:"steps"`      // of all seeds
	Seconds float64 `json:"duration_s"` // likewise, without the build
}

// all goes on after a bug that was not found.
func (h hunt) all(ctx context.Context, bugs []bug) (catches []catch, failed error) {
	for _, b := range bugs {
		c, err := h.find(ctx, b)
		switch {
		case ctx.Err() != nil:
			return catches, ctx.Err()
		case err != nil:
			failed = errors.Join(failed, fmt.Errorf("%s: %w", b.name, err))
		default:
			catches = append(catches, c)
		}
	}
	return catches, failed
}

func (h hunt) find(ctx context.Context, b bug) (catch, error) {
	binary := filepath.Join(h.dir, "fermata")
	if err := b.build(ctx, binary); err != nil {
		return catch{}, err
	}
	limited, cancel := context.WithTimeout(ctx, h.limit)
	defer cancel()
	c, begun := catch{Bug: b.name, Seed: h.seed}, time.Now()
	for ; ; c.Seed++ {
		r, err := h.walk(limited, append(b.arguments(), "-fermata", binary, "-seed", fmt.Sprint(c.Seed)))
		c.Steps, c.Seconds = c.Steps+r.Steps, time.Since(begun).Seconds()
		for _, c.Finding = range r.Failures {
			if h.note("%s: seed %d has found %v", b.name, c.Seed, &c.Finding); b.explains(c.Finding) {
				return c, nil
			}
		}
		if limited.Err() != nil {
			return c, fmt.Errorf("no %s within %s and %d steps", b.want, h.limit, c.Steps)
		}
		if err != nil {
			return c, err
		}
	}
}

func (b bug) explains(f model.Finding) bool {
	return f.Kind == b.want && strings.Contains(f.Text, b.says)
}

// arguments returns the flags of the walk. Containers would take most of the time.
func (b bug) arguments() []string {
	without := "container"
	if b.file == "" {
		without += "," + lacking
	}
	flags, more, _ := strings.Cut(b.flags, "-without ")
	return append(strings.Fields(flags), "-without", without+","+more)
}

// report is what matters of the walk's.
type report struct {
	Steps    int
	Failures []model.Finding
}

// walk walks one seed. A finding is no error.
func (h hunt) walk(ctx context.Context, args []string) (r report, err error) {
	args = append(args, "-steps", fmt.Sprint(stepsOfSeed), "-slow", fmt.Sprint(h.slow), "-o", "json")
	args = append(args, "-dir", cmp.Or(h.logs, h.dir))
	cmd := exec.CommandContext(ctx, filepath.Join(h.dir, "walk"), args...)
	var said bytes.Buffer
	cmd.Stderr, cmd.Cancel = &said, func() error { return cmd.Process.Signal(os.Interrupt) }
	out, err := cmd.Output()
	if unread := json.Unmarshal(out, &r); len(r.Failures) == 0 && (err != nil || unread != nil) {
		return r, fmt.Errorf("walk: %w: %s", errors.Join(err, unread), &said)
	}
	return r, nil
}
