package campaign

import (
	"fmt"
	"sync"
	"time"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/progress"
	"fermata/protocol/text"
)

// meterEvery is the time between two lines that say how far the work is.
const meterEvery = 5 * time.Second

// meter shows progress as lines: each trial that does not pass, and every few seconds the state of the work. Unlike
// the displays of package progress, it remembers no lines, because a campaign has any number of them.
type meter struct {
	env   *app.Env
	mode  progress.Mode
	stop  chan struct{}
	ended sync.WaitGroup

	mu    sync.Mutex
	state string        // guarded by mu, like all below
	since time.Time     // when the trials began
	tally outcome.Tally // since then
}

func newMeter(env *app.Env, mode progress.Mode) *meter {
	m := &meter{env: env, mode: mode, stop: make(chan struct{}), state: "waiting for the coordinator"}
	if mode != progress.None {
		m.ended.Go(m.repeat)
	}
	return m
}

func (m *meter) repeat() {
	ticker := time.NewTicker(meterEvery)
	defer ticker.Stop()
	for begun := time.Now(); ; {
		select {
		case <-m.stop:
			return
		case <-ticker.C:
		}
		m.mu.Lock()
		state := m.state
		m.mu.Unlock()
		m.env.Notice("%s: %s", time.Since(begun).Round(time.Second), text.Shown(state))
	}
}

func (m *meter) close() {
	close(m.stop)
	m.ended.Wait()
}

// Doing implements engine.Observer.
func (m *meter) Doing(what string) {
	m.mu.Lock()
	m.state, m.since, m.tally = what, time.Now(), outcome.Tally{}
	m.mu.Unlock()
	if m.mode == progress.Plain {
		m.env.Notice("%s", text.Shown(what))
	}
}

// Ended implements engine.Observer.
func (m *meter) Ended(t outcome.Trial, done, total int) {
	m.mu.Lock()
	if m.tally.Count(t.Verdict); total > 0 {
		left := time.Since(m.since) / time.Duration(m.tally.Trials()) * time.Duration(total-done)
		m.state = fmt.Sprintf("%d of %d trials, about %s to go; in this run %s",
			done, total, left.Round(time.Second), counts(m.tally))
	}
	m.mu.Unlock()
	line := fmt.Sprintf("trial %d (%s): %s", t.Number, t.Name, t.Verdict)
	if t.Reason != "" {
		line += ": " + t.Reason
	}
	if m.mode == progress.Plain || m.mode == progress.Auto && t.Verdict != outcome.Pass {
		m.env.Notice("%s", text.Shown(line))
	}
}
