package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"sort"
	"sync/atomic"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/wait"
)

// lookEvery is the time between two looks at a console. More would take noticeable time from the guest.
const lookEvery = 5 * time.Millisecond

// point is a report of the guest, with the time of its arrival by the host's clock.
type point struct {
	at    time.Time
	bytes float64 // rewritten since the load began
}

// curve is the progress of a guest. It is linear between its points.
type curve []point

// at returns the progress at a time between the first and the last point.
func (c curve) at(t time.Time) float64 {
	i := sort.Search(len(c)-1, func(i int) bool { return !c[i].at.Before(t) })
	if i == 0 {
		return c[0].bytes
	}
	a, b := c[i-1], c[i]
	return a.bytes + (b.bytes-a.bytes)*float64(t.Sub(a.at))/float64(b.at.Sub(a.at))
}

// rate returns the bytes per second between two times.
func (c curve) rate(from, to time.Time) float64 {
	return (c.at(to) - c.at(from)) / to.Sub(from).Seconds()
}

// loss is what a disturbance has cost a guest.
type loss struct {
	usual   float64       // rate before and after it, in bytes per second
	lost    time.Duration // how much later the guest reaches any point after it
	slowest float64       // lowest rate in a window, over the usual one
}

// window is the time for which a guest must not be slow.
const window = 250 * time.Millisecond

// lossOf compares the progress between two times with that before and after them.
func (c curve) lossOf(from, to time.Time) loss {
	first, last := c[0], c[len(c)-1]
	during := c.at(to) - c.at(from)
	l := loss{usual: (last.bytes - first.bytes - during) / (last.at.Sub(first.at) - to.Sub(from)).Seconds()}
	l.lost = to.Sub(from) - time.Duration(during/l.usual*float64(time.Second))
	l.slowest = c.rate(from, to) / l.usual
	for t := from; t.Before(to) && t.Add(window).Before(last.at); t = t.Add(lookEvery) {
		l.slowest = min(l.slowest, c.rate(t, t.Add(window))/l.usual)
	}
	return l
}

// follow records the reports that arrive on a console until ctx ends, and counts them.
func follow(ctx context.Context, console string, count *atomic.Int64) (c curve, err error) {
	f, err := os.Open(console)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err := f.Seek(0, io.SeekEnd); err != nil {
		return nil, err
	}
	var text bytes.Buffer
	for wait.For(ctx, lookEvery) == nil {
		if _, err := text.ReadFrom(f); err != nil {
			return nil, err
		}
		newest := point{at: time.Now()}
		labrun.Each(text.Next(bytes.LastIndexByte(text.Bytes(), '\n')+1), func(l guests.Line) {
			if report, ok := l.Body.(guests.Dirty); ok {
				newest.bytes = float64(report.Written * pageBytes)
			}
		})
		if newest.bytes > 0 {
			c = append(c, newest)
			count.Add(1)
		}
	}
	return c, nil
}

// disturb follows a guest while it runs calmly, during f, and while it runs calmly again.
func disturb(ctx context.Context, console string, calm time.Duration, f func() error) (loss, error) {
	var c curve
	var count atomic.Int64
	following, stop := context.WithCancel(ctx)
	defer stop()
	followed := make(chan error, 1)
	go func() {
		var err error
		c, err = follow(following, console, &count)
		followed <- err
	}()
	watch := func(d time.Duration) error { // for d, and for two reports
		before := count.Load()
		if err := wait.For(ctx, d); err != nil {
			return err
		}
		return labrun.Poll(ctx, time.Minute, "the guest to report", func() (bool, error) {
			_, err := labrun.Load(console) // fails if the guest has found damage
			return count.Load() >= before+2, err
		})
	}
	err := watch(calm)
	from := time.Now()
	if err == nil {
		err = f()
	}
	if err == nil {
		err = watch(calm / 2) // the last faults belong to the cost
	}
	to := time.Now()
	if err == nil {
		err = watch(calm)
	}
	stop()
	if err := errors.Join(err, <-followed); err != nil {
		return loss{}, err
	}
	return c.lossOf(from, to), nil
}
