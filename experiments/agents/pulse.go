package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const (
	// tick is the time between two heartbeats of a guest.
	tick = 20 * time.Millisecond
	// listenEvery is the resolution of the measured silence.
	listenEvery = 2 * time.Millisecond
	// calm is how long guests run undisturbed before and after an ending, to compare their clocks
	// with the host's.
	calm = 200 * time.Millisecond
)

// beat is one heartbeat of a guest.
type beat struct {
	heard time.Time     // by the host's clock
	said  time.Duration // by the guest's monotonic clock, which stands still while the guest is paused
	steal result.Steal  // when it was heard
}

// pulse is what the heartbeats of a guest say about a period.
type pulse struct {
	silence time.Duration // longest time without a heartbeat; includes waiting for a processor
	stood   time.Duration // time in which the guest was paused, by its own clock

	// The same without the steal time during the silence, which no program on this machine can prevent.
	netSilence, netStood time.Duration
}

func (p pulse) max(q pulse) pulse {
	return pulse{max(p.silence, q.silence), max(p.stood, q.stood), max(p.netSilence, q.netSilence), max(p.netStood, q.netStood)}
}

// pulseOf evaluates the heartbeats of a period that ended at end. There must be at least one.
func pulseOf(beats []beat, end time.Time) (p pulse) {
	first, last := beats[0].heard, beats[len(beats)-1].heard
	var before, after []time.Duration // how far the guest's clock is behind, plus a constant
	var stolen time.Duration          // during the longest silence, which contains any long pause
	for i, b := range beats {
		lag := b.heard.Sub(first) - b.said
		if b.heard.Sub(first) <= calm {
			before = append(before, lag)
		}
		if last.Sub(b.heard) <= calm {
			after = append(after, lag)
		}
		next := beat{heard: end}
		if i+1 < len(beats) {
			next = beats[i+1]
		}
		silence, steal := next.heard.Sub(b.heard), next.steal.Since(b.steal)
		if silence > p.silence {
			p.silence, stolen = silence, steal
		}
		p.netSilence = max(p.netSilence, silence-steal)
	}
	// A heartbeat may be heard late, but never early. So the smallest lag is the most accurate.
	p.stood = max(slices.Min(after)-slices.Min(before), 0)
	p.netStood = max(p.stood-stolen, 0)
	return p
}

// listen records the heartbeats on a console until end is called. path is the file to which QEMU
// writes the console.
func listen(path string) (end func() (pulse, error), err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("listen to console: %w", err)
	}
	if _, err := f.Seek(0, io.SeekEnd); err != nil {
		return nil, fmt.Errorf("listen to console: %w", errors.Join(err, f.Close()))
	}
	var beats []beat
	quit, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		defer f.Close()
		ticker := time.NewTicker(listenEvery)
		defer ticker.Stop()
		var line []byte // the beginning of a line whose end is not there yet
		buf := make([]byte, 64<<10)
		for {
			n, _ := f.Read(buf) // the error is io.EOF
			now := time.Now()
			line = append(line, buf[:n]...)
			whole := bytes.LastIndexByte(line, '\n') + 1
			labrun.Each(line[:whole], func(l guests.Line) {
				if t, ok := l.Body.(guests.Tick); ok {
					steal, _ := result.ReadSteal() // without it, the whole silence counts
					beats = append(beats, beat{now, t.Uptime.Duration(), steal})
				}
			})
			line = slices.Delete(line, 0, whole)
			select {
			case <-ticker.C:
			case <-quit:
				return
			}
		}
	}()
	return func() (pulse, error) {
		close(quit)
		<-done
		if len(beats) == 0 {
			return pulse{}, fmt.Errorf("listen to console: no heartbeats in %s", path)
		}
		return pulseOf(beats, time.Now()), nil
	}, nil
}
