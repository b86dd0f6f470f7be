package engine

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/search"
	"fermata/cmd/internal/campaign/trial"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// leaveTime limits the removal of a bisection's branch after an interrupt.
const leaveTime = 2 * time.Minute

// Series is the checkpoints of a cluster with epochs from From to To.
type Series struct {
	Cluster  string
	From, To uint64
}

// Bisect finds the interval of a series in which the checks of the file began to fail. A trial runs on a branch, with
// the load and the healing steps but without faults. A checkpoint fails if one of so many tries does. Nothing
// remembers the branch, so Bisect removes it even when ctx ends.
func Bisect(ctx context.Context, cfg Config, of Series, tries int) (b outcome.Bisection, err error) {
	series, err := of.list(ctx, cfg)
	if err != nil {
		return b, err
	}
	root, err := os.MkdirTemp("", "fermata-bisect")
	if err != nil {
		return b, err
	}
	l := &lane{Stage: cfg.stage("", nil, nil), own: NewCluster("bisect")}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTime)
		defer cancel()
		err = errors.Join(err, Leave(ctx, cfg.Operator, l.own), os.RemoveAll(root))
	}()
	judged, trials := map[int]outcome.Judged{}, 0
	good, bad, err := search.Bisect(len(series), func(i int) (outcome.Verdict, error) {
		j := outcome.Judged{Checkpoint: series[i].GetId()}
		cfg.Observer.Doing("checking " + j.Checkpoint)
		l.Guests, l.PortsTaken = guestsOf(series[i]), true
		if err := cfg.takePorts(ctx, j.Checkpoint); err != nil {
			return "", err
		}
		for j.Trials() < tries && j.Failed == 0 {
			trials++
			plan := scenario.Plan{Number: 1, Name: j.Checkpoint, Seed: cfg.File.Seed}
			t, err := l.run(ctx, j.Checkpoint, trial.Order{OfState: true, Number: trials, Plan: plan, Root: root})
			if err != nil {
				return "", err
			}
			if j.Count(t.Verdict); t.Verdict != outcome.Pass {
				j.Reason = t.Reason
			}
			cfg.Observer.Ended(t, trials, 0)
		}
		judged[i] = j
		return j.Verdict(), nil
	})
	b = outcome.Bisection{Cluster: of.Cluster, Good: judged[good].Checkpoint, Bad: judged[bad].Checkpoint}
	for _, i := range slices.Sorted(maps.Keys(judged)) {
		b.Judged = append(b.Judged, judged[i])
	}
	return b, err
}

// list returns the intact checkpoints of the series, oldest first.
func (s Series) list(ctx context.Context, cfg Config) (series []*api.Checkpoint, err error) {
	all, err := cfg.Operator.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: s.Cluster})
	if err != nil {
		return nil, err
	}
	for _, c := range all.GetCheckpoints() {
		if c.GetEpoch() < s.From || c.GetEpoch() > s.To || c.GetDamage() != "" {
			continue
		}
		if series = append(series, c); len(series) > 1 && slices.Equal(guestsOf(c), guestsOf(series[0])) {
			continue
		}
		if err := cfg.File.CheckGuests(guestsOf(c)); err != nil {
			return nil, err
		}
	}
	if len(series) == 0 {
		return nil, fault.WithHint(fault.New(fault.NotFound, "cluster %s has no intact checkpoint to check", s.Cluster),
			"see fermata checkpoints list "+s.Cluster)
	}
	return series, nil
}
