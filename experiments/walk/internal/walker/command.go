package walker

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/wait"
)

// maxRepeats bounds how often a command is repeated for a reason that should pass.
const maxRepeats = 8

// unexcused returns what the error of a step means for the walk: nothing, a finding, or that the walk itself is broken.
func unexcused(err error) error {
	if errors.Is(err, errSkipped) {
		return nil
	}
	if r, refused := errors.AsType[*excuse.Refusal](err); refused {
		return r.Finding()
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
	line    string                     // its words contain no spaces
	excuse  func(*excuse.Refusal) bool // reports whether it may fail so even if nothing disturbs it; optional
	failed  func(from time.Time)       // is called for each attempt that has failed; optional
	inTime  bool                       // it is a rescue that has the time, so it must succeed at once
	killed  bool                       // an interrupt is a SIGKILL
	reports bool                       // its output fits a report
	lasting bool                       // its containers boot a kernel that no step replaces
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
		r, refused := errors.AsType[*excuse.Refusal](err)
		if !refused {
			return rep, err
		}
		if c.failed != nil {
			c.failed(rep.span.From)
		}
		if r.Status == excuse.StatusCorrupt {
			a.note(func(t *turn) { t.Damage = append(t.Damage, r.Error()) })
		}
		r.Beside, r.InTime, r.Expected = a.others(), c.inTime && excuse.Unsaved(r), c.excuse != nil && c.excuse(r)
		r.Excused = r.IsExcused()
		if r.Excused || r.InTime || attempt == maxRepeats || !a.mayPass(r) {
			return rep, r
		}
		a.saw("commands repeated", fmt.Sprint("status-", r.Status))
		_ = wait.For(a.ctx, time.Duration(a.Slow)*50*time.Millisecond<<attempt) // the next attempt reports a Ctrl-C
	}
}

// mayPass reports whether a refusal may have a cause that passes. Daemons need some seconds to connect again.
func (a *act) mayPass(r *excuse.Refusal) bool {
	if !a.shared && a.readEvents(a.ctx) != nil { // they tell if a busy machine has let a lease expire
		return true
	}
	passing := excuse.Exits(excuse.StatusUnavailable, excuse.StatusAborted, excuse.StatusDeadline, excuse.StatusUnknown)
	return r.Status == excuse.StatusBusy || passing(r) && time.Since(a.disturbed) < a.patience()/3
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
	if c.lasting {
		cmd.Env = append(cmd.Env, "FERMATA_CONTAINER_KERNEL="+a.GuestDir+"/vmlinuz")
	}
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
		r := &excuse.Refusal{Line: line, Status: status, Said: excuse.Message(said.String())}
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
