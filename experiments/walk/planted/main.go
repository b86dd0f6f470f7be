// Command planted builds Fermata with one bug at a time, and checks that the random walk finds each. README.md lists
// them.
//
//	go run ./experiments/walk/planted [-bugs first-frame,hot-chunk]
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/experiments/internal/gobuild"
	"fermata/experiments/result"
)

func main() { os.Exit(result.Main("planted", run)) }

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	h, chosen := hunt{note: result.Notes(stderr)}, bugs
	flags := flag.NewFlagSet("planted", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.Uint64Var(&h.seed, "seed", 1, "the first seed for each bug")
	flags.IntVar(&h.slow, "slow", 1, "the `factor` of the walk, for a slow or busy machine")
	flags.DurationVar(&h.limit, "for", 5*time.Minute, "the `time` within which the walk must find a bug")
	flags.StringVar(&h.logs, "dir", "", "`directory` that keeps the logs of seeds with a finding; default: none does")
	flags.Func("bugs", "`names` with commas; default: all of "+names(), func(list string) (err error) {
		chosen, err = named(list)
		return err
	})
	asJSON, err := result.ParseFlags(flags, args, func() error {
		if h.slow < 1 || h.limit <= 0 {
			return errors.New("-slow and -for must be positive")
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := result.Need([]string{result.QEMU}); err != nil {
		return err
	}
	if h.dir, err = os.MkdirTemp("", "fermata-planted-"); err != nil {
		return err
	}
	defer os.RemoveAll(h.dir)
	if err := gobuild.Static(ctx, "fermata/experiments/walk", filepath.Join(h.dir, "walk")); err != nil {
		return err
	}
	catches, err := h.all(ctx, chosen)
	if asJSON {
		return errors.Join(err, json.NewEncoder(stdout).Encode(catches))
	}
	fmt.Fprintln(stdout, "| bug | finding | seed | steps | seconds |\n|---|---|---|---|---|")
	for _, c := range catches {
		fmt.Fprintf(stdout, "| `%s` | `%s` | %d | %d | %.0f |\n", c.Bug, c.Kind, c.Seed, c.Steps, c.Seconds)
	}
	return err
}

func names() string {
	var all []string
	for _, b := range bugs {
		all = append(all, b.name)
	}
	return strings.Join(all, ", ")
}

func named(list string) (chosen []bug, _ error) {
	for name := range strings.SplitSeq(list, ",") {
		i := slices.IndexFunc(bugs, func(b bug) bool { return b.name == name })
		if i < 0 {
			return nil, fmt.Errorf("want some of %s", names())
		}
		chosen = append(chosen, bugs[i])
	}
	return chosen, nil
}
