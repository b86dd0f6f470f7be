package main

import (
	"context"
	"path/filepath"
	"strconv"

	"fermata/experiments/result"
)

func (b *bench) crashes(ctx context.Context) error {
	file, states := filepath.Join(b.samples, "sqlite.yaml"), b.states
	for _, sync := range []string{"OFF", "EXTRA"} {
		c, err := b.lab.Search(ctx, b.progress, "crashes", file, b.out(sync),
			"--set", "SYNC="+sync, "--states", strconv.Itoa(states))
		if err != nil {
			return err
		}
		b.add("crashes", sync, "states", float64(c.Trials()))
		if b.add("crashes", sync, "failed", float64(c.Failed)); sync == "OFF" {
			states = c.Trials() // narrowing a failure down has taken further ones
			b.want(result.AtLeast("crash states that fail with synchronous=OFF", 1, float64(c.Failed)))
		} else {
			b.want(result.AtLeast("crash states that pass with synchronous=EXTRA", float64(max(states, c.Trials())),
				float64(c.Passed)))
		}
	}
	return nil
}
