// Command demo proves with real guests that Fermata can restart a cluster exactly.
//
// It starts a lab with two nodes and a cluster of Linux guests. The guests run an MPI
// program and the canary, which exchanges numbered UDP datagrams. The demo takes two
// checkpoints, kills every process of the lab and deletes etcd's data. Then it restarts
// the cluster from the repository alone, with the guests on swapped nodes.
//
// The demo passes if the MPI result equals that of a native run bit for bit, and if the
// canary has lost, duplicated and reordered no datagram. With --control, the checkpoints
// omit the frames in flight, and the canary must lose datagrams.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "demo: %v\n", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	var o options
	fs := flag.NewFlagSet("demo", flag.ContinueOnError)
	fs.StringVar(&o.Fermata, "fermata", "build/fermata", "the fermata binary")
	fs.StringVar(&o.GuestDir, "guest-dir", "build/guest", "directory with the guests' kernel and RAM disk")
	fs.StringVar(&o.Dir, "dir", "build/demo-lab", "directory of the lab; its content is deleted first")
	fs.StringVar(&o.Out, "out", "", "write the result as JSON to this file")
	fs.StringVar(&o.Transport, "transport", "switch", "transport of the network: switch or kernel")
	fs.IntVar(&o.Guests, "guests", 4, "number of guests")
	fs.BoolVar(&o.Quick, "quick", false, "run a shorter MPI program")
	fs.BoolVar(&o.Control, "control", false, "omit frames in flight from the checkpoints, to show that the canary then loses datagrams")
	fs.BoolVar(&o.Keep, "keep", false, "keep the lab's directory")
	if err := fs.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return nil
		}
		return err
	}
	if fs.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", fs.Arg(0))
	}
	if o.Transport != "switch" && o.Transport != "kernel" {
		return fmt.Errorf("--transport %q: want switch or kernel", o.Transport)
	}
	report, err := perform(ctx, o, os.Stderr)
	if err != nil {
		return err
	}
	report.writeTable(os.Stdout)
	if o.Out != "" {
		if err := report.writeJSON(o.Out); err != nil {
			return err
		}
	}
	return report.verdict(o.Control)
}
