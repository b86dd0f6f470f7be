package walker

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/experiments/walk/internal/model"
	"fermata/protocol/wait"
)

// Exit statuses, from docs/scripting.md.
const (
	statusInvalid     = 2
	statusNotFound    = 3
	statusExists      = 4
	statusBusy        = 6
	statusUnavailable = 7
	statusNoSpace     = 8
	statusMismatch    = 9
	statusCorrupt     = 10
	statusAborted     = 11
	statusDeadline    = 12
	statusUnknown     = 13
	statusInterrupted = 130
	statusKilled      = -1 // as os/exec reports it
)

// maxRepeats bounds how often a command is repeated for a reason that should pass.
const maxRepeats = 8

// refusal is the failure of a command.
type refusal struct {
	line    string
	status  int
	said    string
	excused bool

	beside   []string // the steps that have disturbed it
	inTime   bool     // it is that of a rescue that had the time
	expected bool     // its command may fail so even if nothing disturbs it
}

func (r *refusal) Error() string {
	return fmt.Sprintf("fermata %s: exit status %d: %s", r.line, r.status, r.said)
}

func (r *refusal) circumstances() string {
	if len(r.beside) == 0 {
		return ""
	}
	return "; that is not explained by " + strings.Join(r.beside, " or ")
}

func (r *refusal) says(status int, text string) bool {
	return r.status == status && strings.Contains(r.said, text)
}

// unexcused returns what the error of a step means for the walk: nothing, a finding, or that the walk itself is broken.
func unexcused(err error) error {
	switch r, refused := errors.AsType[*refusal](err); {
	case errors.Is(err, errSkipped), refused && r.excused:
		return nil
	case refused && r.status == statusCorrupt:
		return model.Damage.Found("%v", r)
	case refused && strings.Contains(r.said, "error while loading state"): // some devices check memory when they load
		return model.WrongData.Found("QEMU has refused what was put back: %v", r)
	case refused && r.inTime:
		return model.FailedRescue.Found("%v%s", r, r.circumstances())
	case refused:
		return model.FailedStep.Found("%v%s", r, r.circumstances())
	}
	return err
}

// report holds the fields that the walk reads in the output of any command.
type report struct {
	ID, Level, Label string
	Epoch            uint64
	CheckpointID     string `json:"checkpoint_id"`
	FramesInjected   int    `json:"frames_injected"`
	ReferredBytes    int    `json:"memory_on_disk_bytes"`
	Loads            []struct{ Way, Reason string }
	Branches         []report
	NotEnded         []string `json:"not_ended"`
	Existed          bool
	Kept             []string `json:"kept_checkpoints"`
	Warnings         []string
	Final            bool
	Guests           json.RawMessage // a list, or a number
	Clusters         []drained
	Nodes            []struct{ Clusters []drained }
	Faults           []injected

	span model.Span // of the command
}

// command is a command line, and what the walk expects of it.
type command struct {
	line    string               // its words contain no spaces
	excuse  func(*refusal) bool  // reports whether it may fail so even if nothing disturbs it; optional
	failed  func(from time.Time) // is called for each attempt that has failed; optional
	inTime  bool                 // it is a rescue that has the time, so it must succeed at once
	killed  bool                 // an interrupt is a SIGKILL
	reports bool                 // its output fits a report
}

// run runs a command whose output does not matter.
func (a *act) run(format string, args ...any) error {
	_, err := a.call(command{line: fmt.Sprintf(format, args...)})
	return err
}

// call runs a command. It repeats one that meets automatic work, or the aftermath of a fault.
func (a *act) call(c command) (report, error) {
	for attempt := 0; ; attempt++ {
		rep, err := a.callOnce(c)
		r, refused := errors.AsType[*refusal](err)
		if !refused {
			return rep, err
		}
		if c.failed != nil {
			c.failed(rep.span.From)
		}
		if r.status == statusCorrupt {
			a.note(func(t *turn) { t.Damage = append(t.Damage, r.Error()) })
		}
		r.beside, r.inTime, r.expected = a.others(), c.inTime && unsaved(r), c.excuse != nil && c.excuse(r)
		r.excused = r.isExcused()
		if r.excused || r.inTime || attempt == maxRepeats || !a.mayPass(r) {
			return rep, r
		}
		a.saw("commands repeated", fmt.Sprint("status-", r.status))
		_ = wait.For(a.ctx, time.Duration(a.Slow)*50*time.Millisecond<<attempt) // the next attempt reports a Ctrl-C
	}
}

// mayPass reports whether a refusal may have a cause that passes. Daemons need some seconds to connect again.
func (a *act) mayPass(r *refusal) bool {
	if !a.shared && a.readEvents(a.ctx) != nil { // they tell if a busy machine has let a lease expire
		return true
	}
	passing := slices.Contains([]int{statusUnavailable, statusAborted, statusDeadline, statusUnknown}, r.status)
	return r.status == statusBusy || passing && time.Since(a.disturbed) < a.patience()/3
}

func (a *act) callOnce(c command) (rep report, err error) {
	ctx, cancel := context.WithTimeout(a.ctx, 3*a.patience())
	defer cancel()
	args := strings.Fields(c.line)
	line := strings.Join(args, " ")
	if c.reports {
		args = append(args, "-o", "json")
	}
	cmd := a.rig.Command(ctx, args...)
	if c.killed {
		cmd.Cancel = func() error { return cmd.Process.Kill() }
	}
	var out, said bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &said, a.patience()
	rep.span.From = time.Now()
	err = cmd.Run()
	rep.span.To = time.Now()
	took := rep.span.To.Sub(rep.span.From).Round(time.Millisecond)
	switch status := cmd.ProcessState.ExitCode(); {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return rep, model.Stuck.Found("fermata %s has not ended within %s", line, took)
	case cmd.ProcessState == nil && ctx.Err() == nil:
		return rep, err
	case strings.Contains(said.String(), "\ngoroutine "):
		return rep, model.Crash.Found("fermata %s: %s", line, &said)
	case status != 0:
		r := &refusal{line: line, status: status, said: message(said.String())}
		a.log("  %v (%s)", r, took)
		return rep, r
	case c.reports:
		err = json.Unmarshal(out.Bytes(), &rep)
		a.log("  fermata %s: %s%s %s %v (%s)", line, rep.ID, rep.CheckpointID, rep.Level, rep.Loads, took)
		return rep, err
	}
	a.log("  fermata %s (%s)", line, took)
	return rep, nil
}

// message returns the error in what a command has written to standard error.
func message(said string) string {
	said = strings.TrimSpace(said)
	var doc struct{ Error struct{ Message string } }
	if json.Unmarshal([]byte(said[strings.LastIndex(said, "\n")+1:]), &doc) != nil {
		return strings.Join(strings.Fields(said), " ")
	}
	return doc.Error.Message
}
