package attempt_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/fault"
)

// lagging returns a job that has said that its output is behind, and whether it still says so.
func (l *slowLog) lagging(t *testing.T, changes ...func(*attempt.Config)) (*job, *atomic.Bool) {
	t.Helper()
	lags := new(atomic.Bool)
	j := l.start(t, append(changes, func(c *attempt.Config) {
		c.Lagging = func(gap error) { lags.Store(gap != nil) }
	})...)
	j.site.await("the job leaves word", lags.Load)
	return j, lags
}

func TestRun_LeavesWordWhileItsOutputBlocks(t *testing.T) {
	t.Parallel()
	log := newSlowLog("")
	log.stalls, log.runsOn = true, true
	j, lags := log.lagging(t)
	close(log.leaving)
	j.site.await("the job takes it back", func() bool { return !lags.Load() })
	j.preempt()
}

func TestRun_LeavesWordOfAnOutputThatTakesEachLineSlowly(t *testing.T) {
	t.Parallel()
	log := newSlowLog("")
	log.lines, log.pace = strings.SplitAfter(strings.Repeat("line\n", 100_000), "\n"), 10*time.Millisecond
	log.stalls, log.unsavable = true, true
	close(log.leaving)
	j, lags := log.lagging(t)
	log.gone.Store(true) // as if its node had failed
	j.warnings <- attempt.Lost
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused || !lags.Load() {
		t.Errorf("the attempt has ended with %+v and %v; has its word stayed? %t", result, err, lags.Load())
	}
}

func TestRun_TakesItsWordBackIfItHasCopiedAllBeforeItLeaves(t *testing.T) {
	t.Parallel()
	for name, runsOn := range map[string]bool{"stopped": false, "saved": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			log := newSlowLog("")
			log.runsOn = runsOn
			j, lags := log.lagging(t)
			j.warnings <- attempt.Terminate
			if log.wantAll(j, attempt.Result{Outcome: attempt.Paused, Interrupted: true}); lags.Load() {
				t.Error("the next attempt will fail")
			}
		})
	}
}

func TestRun_TakesItsWordBackIfAGuestHasFailedWithAStatus(t *testing.T) {
	t.Parallel()
	log := newSlowLog("fermata-exit 3\n")
	log.stalls, log.runsOn = true, true
	j, lags := log.lagging(t, func(c *attempt.Config) { c.Poll = 3 * time.Second })
	close(log.leaving)
	if log.wantAll(j, attempt.Result{Status: 3}); lags.Load() {
		t.Error("a job that continues this one will fail")
	}
}

func TestRun_FailsIfItLagsAndTheNodeOfItsReplacedGuestsIsLost(t *testing.T) {
	t.Parallel()
	log := newSlowLog("")
	log.stalls, log.breaks = true, fault.New(fault.Unavailable, "the agent has ended")
	log.lines = log.lines[:1]
	j, _ := log.lagging(t)
	log.replace(j)
	close(log.leaving)
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "replaced while its output was behind")
}
