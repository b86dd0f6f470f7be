package walker

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/image/content"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/api"
)

func (a *act) checkpointFlags() string {
	return a.pick("", "", "",
		"--mode live", "--mode stop", "--audit", "--audit", "--full", "--cut barrier", "--label kept",
		"--finish-by 1h")
}

func (a *act) checkpoint() error { return a.take(a.checkpointFlags()) }

func (a *act) transient() error { return a.take("--transient", a.pick("", a.checkpointFlags())) }

// take takes a checkpoint.
func (a *act) take(flags ...string) error { return a.takeUnless(nil, flags...) }

// takeUnless is take for a checkpoint that may fail with an excuse.
func (a *act) takeUnless(expected excuse.Reason, flags ...string) error {
	line := "checkpoint " + a.cluster + " " + strings.Join(flags, " ")
	rep, err := a.call(command{line: line, reports: true, excuse: expected})
	if err != nil {
		return err
	}
	a.saw("checkpoints taken", rep.Level)
	if bytes.Contains(rep.Guests, []byte(`"spilled_bytes"`)) {
		a.saw("checkpoints taken", "with spilled memory")
	}
	if rep.ReferredBytes >= len(a.guests)*content.FixedFiles*content.FixedBytes { // as much as a container's own files
		a.saw("checkpoints taken", "with references")
	}
	guests := model.DecodeGuestReports(rep.Guests)
	a.note(func(t *turn) {
		t.Taken = append(t.Taken, model.Checkpoint{
			ID: rep.ID, Cluster: a.cluster, Epoch: rep.Epoch, Cut: rep.span,
			Transient: rep.Level == api.LevelTransient, Labelled: rep.Label != "", Final: rep.Final,
			Pauses: guests.Pauses(), MayMissFrames: guests.MayMissFrames(),
		})
	})
	return a.judgeHooks(rep)
}

// judgeHooks checks that the hooks of a checkpoint have succeeded, unless something has disturbed them.
func (a *act) judgeHooks(rep report) error {
	if !bytes.Contains(rep.Guests, []byte(`"hook_problem"`)) {
		return nil
	}
	a.saw("checkpoints taken", "with failed hooks")
	if a.turn.injected || a.isUpset() {
		return nil
	}
	return model.FailedStep.Found("the hooks of %s have failed: %v", rep.ID, rep.Warnings)
}

// final stops the cluster with a final checkpoint, and restarts it.
func (a *act) final() error {
	flags := a.checkpointFlags()
	if a.Settings.TierMiB > 0 && a.oneIn(3) {
		flags += " --transient"
	}
	a.note(func(t *turn) { t.mayFall = true })
	end, begun := a.stampAll(), time.Now()
	err := a.take("--then stop", flags)
	a.allowStand(model.Leave{Span: model.Span{From: begun}, Cluster: a.cluster}, 0)
	if end(); err != nil {
		return err
	}
	return a.restore("restart", "", a.loading()+a.pick("", a.placement()))
}

func (a *act) checkpointInBackground() error {
	op, err := a.call(command{line: fmt.Sprintf("checkpoint %s --wait=false", a.cluster), reports: true})
	if err != nil {
		return err
	}
	return a.run("operations %s %s", a.pick("wait", "cancel"), op.ID)
}

func (a *act) drain() error {
	_, err := a.call(command{line: "checkpoints drain " + a.cluster, reports: true, excuse: func(r *excuse.Refusal) bool {
		return r.Status == excuse.StatusNotFound && strings.Contains(r.Said, "has no transient checkpoint") || a.inDoubt(r)
	}})
	if err == nil {
		a.note(func(t *turn) { t.Drained = append(t.Drained, a.cluster) })
	}
	return err
}

// inDoubt excuses a command that needs a transient checkpoint which the walk may have destroyed.
func (a *act) inDoubt(r *excuse.Refusal) (doubt bool) {
	a.note(func(t *turn) {
		doubt = slices.ContainsFunc(slices.Concat(a.model.Checkpoints(a.cluster), t.Listed), func(c model.Checkpoint) bool {
			return a.model.Doubtful(c, t.Wiped...) && strings.Contains(r.Error(), c.ID)
		})
	})
	return doubt
}
