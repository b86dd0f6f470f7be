package health

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"fermata/cmd/internal/container/plan"
)

func TestMonitor_KeepsDockersSchedule(t *testing.T) {
	// For the results of some checks: the second of each, and the state before it.
	for results, want := range map[string]string{
		"----+-": "2:starting 4:starting 5:starting 15:starting 25:unhealthy 35:healthy",
		"+-+---": "2:starting 12:healthy 22:healthy 32:healthy 42:healthy 52:unhealthy",
	} {
		synctest.Test(t, func(t *testing.T) {
			begun, ended := time.Now(), make(chan struct{})
			m := &Monitor{Ended: ended, Say: t.Logf, Plan: plan.Health{
				Interval: 10 * time.Second, Retries: 2, StartPeriod: 5 * time.Second, StartInterval: 2 * time.Second,
			}}
			var seen []string
			m.Probe = func() error {
				state := []string{"starting", "healthy", "unhealthy"}[m.State()]
				if seen = append(seen, fmt.Sprint(time.Since(begun).Seconds(), ":", state)); len(seen) == len(results) {
					close(ended)
				}
				if results[len(seen)-1] == '-' {
					return errors.New("no")
				}
				return nil
			}
			if m.Run(); strings.Join(seen, " ") != want {
				t.Errorf("%s: got %s, want %s", results, seen, want)
			}
		})
	}
}

func TestMonitor_AskingUsesNoRetry(t *testing.T) {
	m := &Monitor{Plan: plan.Health{Retries: 1}, Say: t.Logf, Probe: func() error { return errors.New("no") }}
	if err := m.Check(); err == nil || m.State() != Starting {
		t.Errorf("%v, and the state %d", err, m.State())
	}
}

func TestMonitor_AskingDoesNotHurryTheFirstRun(t *testing.T) {
	for _, first := range []bool{false, true} {
		m := &Monitor{First: first, Say: t.Logf, Probe: func() error { return nil }}
		if err := m.Check(); (err != nil) != first || (m.State() == Starting) != first {
			t.Errorf("first %t: %v, and the state %d", first, err, m.State())
		}
	}
}
