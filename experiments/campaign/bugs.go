package main

import (
	"context"
	"fmt"
	"path/filepath"

	"fermata/experiments/printed"
	"fermata/experiments/result"
)

var planted = []string{"no-write-back", "overwrite", "ignore-error"}

func (b *bench) registerFile() string { return filepath.Join(b.samples, "register.yaml") }

func (b *bench) bugs(ctx context.Context) error {
	found := 0
	for _, bug := range planted {
		c, err := b.lab.Campaign(ctx, b.progress, b.registerFile(), b.out(bug), "--set", "BUG="+bug, "--fail-fast")
		if err != nil {
			return err
		}
		if b.add("bugs", bug, "plans tried", float64(len(c.Plans))); c.Failed == 0 {
			continue
		}
		var s printed.Shrunk
		err = b.lab.Command(ctx, b.progress, &s, "campaign", "shrink", b.out(bug), "--tries", "6", "-o", "json")
		if err != nil {
			return fmt.Errorf("%s: %w", bug, err)
		}
		fmt.Fprintf(b.progress, "%s: %q has shrunk to %q\n", bug, s.Before, s.Plan.Faults)
		b.add("bugs", bug, "faults", float64(len(s.Before)))
		b.add("bugs", bug, "faults after shrinking", float64(len(s.Plan.Faults)))
		b.add("bugs", bug, "failures after shrinking, %", 100*float64(s.Plan.Failed)/float64(s.Plan.Trials()))
		if s.Plan.Failed > 0 {
			found++
		}
	}
	b.want(result.AtLeast("planted bugs that were found, shrunk and repeated", float64(len(planted)), float64(found)))
	return nil
}
