package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/wait"
)

const (
	leastTrials = 8
	// censusPause, times the number of trials, is the time between two censuses. That makes about a hundred.
	censusPause = 15 * time.Millisecond
	// noise is the growth that does not count. Heaps breathe, and a census meets a trial at any of its steps.
	noise = 1.05
)

// holding names something that a group of processes holds.
type holding struct{ group, what string }

// census is what the processes of the lab hold at one moment.
type census map[holding]float64

func (b *bench) endurance(ctx context.Context) error {
	out := b.out("endurance")
	counting, stop := context.WithCancel(ctx)
	var all []census
	counted := make(chan error, 1)
	go func() {
		counted <- wait.Until(counting, time.Duration(b.trials)*censusPause, func() (bool, error) {
			trials, err := labrun.Trials(out)
			if errors.Is(err, fs.ErrNotExist) {
				return false, nil
			} else if len(trials) == 0 || len(trials) >= b.trials { // the guests boot, or are removed
				return false, err
			}
			now, err := takeCensus(b.lab.Dir)
			all = append(all, now)
			return false, err
		})
	}()
	c, err := b.lab.Campaign(ctx, b.progress, b.registerFile(), out, "--plans", strconv.Itoa(b.trials))
	stop()
	if ended := <-counted; !errors.Is(ended, context.Canceled) {
		err = errors.Join(err, ended)
	}
	if err != nil {
		return err
	}
	b.add("endurance", "trials", "passed", float64(c.Passed))
	b.add("endurance", "trials", "failed", float64(c.Failed))
	b.add("endurance", "trials", "inconclusive", float64(c.Inconclusive))
	b.want(result.AtLeast("passed trials of the repaired register", 500, float64(c.Passed)),
		result.AtMost("failed trials of the repaired register", 0, float64(c.Failed)))
	return b.compare(all)
}

func takeCensus(dir string) (census, error) {
	processes, err := labrun.Using(dir)
	now := census{}
	for _, p := range processes {
		miB, _ := result.MemoryMiB(p.PID, "RssAnon") // it may just have ended
		for _, group := range []string{groupOf(p), "all"} {
			now[holding{group, "MiB"}] += miB
			now[holding{group, "descriptors"}] += float64(len(p.Files))
		}
	}
	return now, err
}

func groupOf(p labrun.Process) string {
	if p.Name() == result.QEMU {
		return "QEMU"
	}
	for _, verb := range []string{"campaign", "coordinator", "agent", "data-plane"} {
		if slices.Contains(strings.Fields(p.Command), verb) {
			return verb
		}
	}
	return "others"
}

// compare adds the second and the last quarter of the censuses to the result. In the first, caches fill.
func (b *bench) compare(all []census) error {
	n := len(all)
	if n == 0 {
		return errors.New("the trials were over before the first census")
	}
	byName := func(x, y holding) int { return strings.Compare(x.group+x.what, y.group+y.what) }
	for _, h := range slices.SortedFunc(maps.Keys(all[n/4]), byName) {
		var series result.Sample
		for _, c := range all {
			series = append(series, c[h])
		}
		early, late := series[n/4:n/2+1], series[n*3/4:]
		b.add("endurance", h.group, "early "+h.what, early...)
		b.add("endurance", h.group, "late "+h.what, late...)
		growth := late.Median() / max(early.Median(), 1)
		b.want(result.AtMost(fmt.Sprintf("%s: %s, late over early", h.group, h.what), noise, growth))
	}
	return nil
}
