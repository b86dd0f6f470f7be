package main

import (
	"context"
	"errors"

	"fermata/experiments/guests"
	"fermata/experiments/result"
)

// pairsInLab is how many checkpoints of each kind one lab takes, before it is the turn of the other binary.
const pairsInLab = 3

// sooner compares transient checkpoints with direct ones, for one or two binaries. Only one lab runs at a time.
func (b *bench) sooner(ctx context.Context) error {
	type arm struct {
		binary, suffix    string
		direct, transient method
	}
	arms := []*arm{{binary: b.binary}}
	if b.other != "" {
		arms = append(arms, &arm{binary: b.other, suffix: " of the other binary"})
	}
	for left := b.n; left > 0; left -= pairsInLab {
		for _, a := range arms {
			turn := &bench{options: b.options, progress: b.progress}
			turn.binary = a.binary
			err := turn.start(ctx, guests.RunDirty, b.evenLoad())
			for i := 0; i < min(left, pairsInLab) && err == nil; i++ {
				if err = turn.take(ctx, &a.transient, true); err == nil {
					err = turn.take(ctx, &a.direct, false)
				}
			}
			if err := errors.Join(err, turn.end()); err != nil {
				return err
			}
		}
	}
	for _, a := range arms {
		figure := "transient checkpoint" + a.suffix
		b.doc.Rows = append(b.doc.Rows, row{figure + ", ms", a.transient.durableMS, "direct", a.direct.durableMS},
			row{figure + ", processor ms", a.transient.agentsMS, "direct", a.direct.agentsMS})
	}
	times := arms[0].direct.durableMS.Median() / arms[0].transient.durableMS.Median()
	b.doc.Goals = append(b.doc.Goals, result.AtLeast(goalSooner, timesSooner, times))
	return nil
}
