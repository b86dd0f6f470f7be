// Command example shows package client. In a lab, it starts a cluster and takes a checkpoint. From that instant, it
// tries one future for each guest, in which the guest is paused.
//
//	fermata lab --dir lab &
//	go run ./protocol/client/example lab cluster.yaml
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"

	"fermata/protocol/api"
	"fermata/protocol/client"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: example LAB SPECIFICATION")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "example:", err)
		os.Exit(1)
	}
}

func run(lab, file string) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	spec, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	c, err := client.Dial(ctx, client.Lab(lab))
	if err != nil {
		return err
	}
	defer c.Close()

	cluster, err := c.Create(ctx, spec)
	if err != nil {
		return err
	}
	name := cluster.GetName()
	defer func() {
		ctx := context.WithoutCancel(ctx)
		_, stopped := c.Stop(ctx, name)
		err = errors.Join(err, stopped, c.Delete(ctx, name))
	}()
	if cluster, err = c.Start(ctx, name); err != nil {
		return err
	}
	start, err := c.Checkpoint(ctx, &api.CheckpointRequest{Cluster: name})
	if err != nil {
		return err
	}

	for _, guest := range cluster.GetGuests() {
		pause := &api.Fault{Kind: "pause", Guests: []string{guest.GetName()}, ForMs: 5000}
		if _, err := c.Inject(ctx, name, pause); err != nil {
			return err
		}
		// A test would look at the other guests here, with c.DialGuest or c.Console.
		faults, err := c.Injections(ctx, name)
		if err != nil {
			return err
		}
		for _, f := range faults {
			fmt.Printf("%s of %s, hits: %d\n", f.GetFault().GetKind(), f.GetFault().GetGuests(), f.GetHits())
		}
		report, err := c.Rollback(ctx, start.GetId())
		if err != nil {
			return err
		}
		fmt.Printf("back at %s after %d ms\n", report.GetCheckpointId(), report.GetRestartUs()/1000)
	}
	return nil
}
