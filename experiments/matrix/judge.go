package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"fermata/experiments/labrun"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// silenceBudget is the longest silence of a guest whose agent hangs. The watchdog resumes it two seconds after
// its budget (PROTOCOL.md). The rest is for the sampling of heartbeats, and for waits for a processor.
const silenceBudget = pauseBudget + 2*time.Second + 1500*time.Millisecond

// row is the result of one cell.
type row struct {
	Command string `json:"command"`
	Step    string `json:"step"`
	Fault   string `json:"fault"`

	Status   int      `json:"status"`  // exit status of the command
	TookS    float64  `json:"took_s"`  // until it ended
	Outcome  string   `json:"outcome"` // what has become of the cluster
	SilenceS float64  `json:"silence_s"`
	Findings []string `json:"findings,omitempty"`
}

func (r *row) find(what string, err error) {
	if err != nil {
		r.Findings = append(r.Findings, what+": "+text.Clip(text.OneLine(err), 300))
	}
}

// judge waits until the cluster is at rest, and checks its state. It then restarts the cluster from the newest
// checkpoint, unless the trial has done that, and deletes the older checkpoints. If nothing has changed, that
// checkpoint has restarted before, so judge only verifies its data.
func (b *rig) judge(ctx context.Context, t trial, longestSilence func() time.Duration) row {
	r := row{TookS: seconds(t.took)}
	var failed *labrun.Failed
	if errors.As(t.ending, &failed) {
		if r.Status = failed.Status; r.Status == fault.Internal.ExitCode() && !strings.HasPrefix(t.fault.name, "repository") {
			r.find("an expected fault is reported as an internal error", failed)
		}
	} else {
		r.find("command", t.ending)
	}
	after, err := b.rest(ctx)
	r.find("rest", err)
	if err == nil {
		r.Outcome, err = outcome(t, r.Status, after)
		r.find("outcome", err)
	}
	if after.State == "running" && t.command.name != "start" { // after start, guests need time to boot
		r.find("afterwards", b.canaries(ctx))
		if r.SilenceS = seconds(longestSilence()); longestSilence() > silenceBudget {
			r.find("budget", fmt.Errorf("a guest was silent for %.1f s", r.SilenceS))
		}
	}
	kept := after.State == "running" && after.keeps(t.before)
	restarted := after.State == "running" && t.command.name != "start" && !kept
	switch {
	case kept && len(after.checkpoints) > 0 && slices.Equal(after.checkpoints, t.before.checkpoints):
		r.find("verify", b.insist(ctx, "checkpoints", "verify", after.checkpoints[len(after.checkpoints)-1]))
	case !restarted || !after.spread():
		r.find("restart from the newest checkpoint", b.restart(ctx))
	}
	for i := 0; i < len(after.checkpoints)-1; i++ {
		r.find("delete", b.lab.Command(ctx, io.Discard, nil, "checkpoints", "delete", after.checkpoints[i]))
	}
	return r
}

// restart is a rollback with one guest on each node. In two commands, it reads the checkpoint only once.
func (b *rig) restart(ctx context.Context) error {
	err := until(ctx, "a restart", func() error {
		if err := b.lab.Command(ctx, io.Discard, nil, "cluster", "stop", clusterName); err != nil {
			return err
		}
		return b.lab.Command(ctx, io.Discard, nil, "restart", clusterName, "--on", "g1=n1,g2=n2,g3=n3")
	})
	if err != nil {
		return err
	}
	return b.canaries(ctx)
}

// outcome describes what has become of the cluster. It returns an error if that contradicts the command's exit
// status, or if the guests are worse off than the fault explains.
func outcome(t trial, status int, after state) (string, error) {
	const running, stopped = "running", "stopped"
	kept := after.keeps(t.before)
	var ok bool
	switch t.command.name {
	case "checkpoint":
		return roundOutcome(t, status, after, kept)
	case "rollback":
		ok = after.State == running && (status != 0 || !kept)
	case "restart":
		ok = after.State == running || status != 0 && after.State == stopped
	case "start": // guests that have just booted have no checkpoint from which they could be recovered
		ok = after.State == running || status != 0 && after.State == stopped || t.fault.fatal && after.Recovery.Phase == "abandoned"
	case "stop":
		ok = after.State == stopped || status != 0 && t.fault.fatal && after.State == "broken"
	}
	if !ok {
		return after.State, fmt.Errorf("the cluster is %s (%s) after the exit status %d", after.State, after.Reason, status)
	}
	return after.State, nil
}

func roundOutcome(t trial, status int, after state, kept bool) (string, error) {
	made, word := len(after.checkpoints)-len(t.before.checkpoints), "aborted"
	if made == 1 {
		word = "committed"
	}
	if !kept {
		word += ", recovered"
	}
	switch {
	case made != 0 && made != 1, status == 0 && made == 0, status == fault.Aborted.ExitCode() && made == 1:
		return word, fmt.Errorf("the checkpoints %v have become %v, with the exit status %d", t.before.checkpoints, after.checkpoints, status)
	case after.State != "running":
		return word, fmt.Errorf("the cluster is %s (%s)", after.State, after.Reason)
	case !kept && !t.fault.fatal:
		return word, errors.New("guests that had not failed were restarted")
	}
	return word, nil
}

func seconds(d time.Duration) float64 { return d.Round(100 * time.Millisecond).Seconds() }
