package coordinator

import (
	"errors"
	"fmt"
	"time"

	"fermata/protocol/round"
)

// Timeouts bounds each step of an operation. An operation fails when the time for one of
// its steps has run out. The zero value of a field selects the default written beside it.
//
// Create and Persist transfer as many bytes as the guests have. They therefore bound the
// silence of a node: each message from the node restarts the clock.
type Timeouts struct {
	Status  time.Duration // to read the state of a node. Default 3s
	Create  time.Duration // silence while a node creates guests. Default 2m
	Release time.Duration // for a node to release its guests. Default 30s
	Destroy time.Duration // for a node to destroy its guests. Default 1m

	Prepare time.Duration // for a node to prepare for the cut, on top of a time for its guests' memory. Default 1m
	Cut     time.Duration // from the cut until a node's guests run again, on top of their pause budget. Default 1m
	Persist time.Duration // silence while a node writes its images. Default 2m
	Finish  time.Duration // for one attempt to report the outcome to a node. Default 10s
}

func (t *Timeouts) applyDefaults() {
	for _, f := range t.fields() {
		if *f.value == 0 {
			*f.value = f.byDefault
		}
	}
}

func (t *Timeouts) validate() error {
	var errs []error
	for _, f := range t.fields() {
		if *f.value < 0 {
			errs = append(errs, fmt.Errorf("timeouts: %s: negative (%s)", f.name, *f.value))
		}
		if (f.value == &t.Prepare || f.value == &t.Cut) && *f.value >= round.SilenceBudget {
			errs = append(errs, fmt.Errorf("timeouts: %s: %s, want less than %s, after which a node that hears nothing from its coordinator gives up the round",
				f.name, *f.value, round.SilenceBudget))
		}
	}
	return errors.Join(errs...)
}

type timeout struct {
	name      string
	value     *time.Duration
	byDefault time.Duration
}

func (t *Timeouts) fields() []timeout {
	return []timeout{
		{"status", &t.Status, 3 * time.Second},
		{"create", &t.Create, 2 * time.Minute},
		{"release", &t.Release, 30 * time.Second},
		{"destroy", &t.Destroy, time.Minute},
		{"prepare", &t.Prepare, time.Minute},
		{"cut", &t.Cut, time.Minute},
		{"persist", &t.Persist, 2 * time.Minute},
		{"finish", &t.Finish, 10 * time.Second},
	}
}
