package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/upspec"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

func newUpCommand(o *operator) *cobra.Command {
	var f upspec.Flags
	var file string
	var waits bool
	var timeout time.Duration
	c := &cobra.Command{
		Use:   "up [CLUSTER]",
		Short: "Create and start a cluster, and wait for its guests",
		Long: `Create a cluster, start it, and wait until its guests accept a login.

With --image, the guests are named g1, g2 and so on. They boot from a cloud
image that "fermata image add" has stored, and share a network with a gateway.
cloud-init gives them their names and the keys for "fermata ssh".

With --file, a specification describes the cluster, and CLUSTER replaces its
name. The command waits only for guests that have cloud_init and a gateway.

If the start fails, the cluster is deleted again. If a guest accepts no login,
the cluster keeps running, so that you can look at its console and its screen.`,
		Example: `  fermata up sim --image debian --count 3
  fermata up sim --image debian --memory 8GiB --user-data setup.yaml
  fermata up -f cluster.yaml`,
		Args: verb.Names("[CLUSTER]"),
	}
	described := f.Define()
	c.RunE = func(c *cobra.Command, args []string) error {
		if timeout <= 0 {
			return app.Usagef("--timeout %s: want a positive duration", timeout)
		}
		canonical, err := o.specToUp(c.Context(), &f, described, file, args)
		if err != nil {
			return err
		}
		s, _, err := spec.Sent(canonical)
		if err != nil {
			return err
		}
		return o.call(c.Context(), "bring up cluster "+s.Name, func(conn *remote.Conn) error {
			cluster, err := o.createAndStart(c.Context(), conn, s.Name, canonical)
			if err == nil && waits {
				err = o.awaitLogins(c.Context(), conn, s, timeout)
			}
			if err != nil {
				return err
			}
			return o.Print(view.OfCluster(cluster))
		})
	}
	c.Flags().AddFlagSet(described)
	c.Flags().StringVarP(&file, "file", "f", "", "specification `FILE`, or - for standard input")
	c.Flags().BoolVar(&waits, "wait", true, "wait for logins")
	c.Flags().DurationVar(&timeout, "timeout", 10*time.Minute, "how long to wait")
	return o.Follows(c)
}

// specToUp returns the canonical specification from the file, or else from the flags in described.
func (o *operator) specToUp(ctx context.Context, f *upspec.Flags, described *pflag.FlagSet, file string,
	args []string) (canonical []byte, err error) {
	if file == "" {
		if len(args) == 0 || !f.HasImage() {
			return nil, app.Usagef("give CLUSTER and --image, or --file")
		}
		return f.Spec(args[0])
	}
	described.VisitAll(func(flag *pflag.Flag) {
		if flag.Changed {
			err = app.Usagef("--%s cannot be combined with --file; put it into the file", flag.Name)
		}
	})
	if err != nil {
		return nil, err
	}
	if _, canonical, err = LoadSpec(o.Env, file); err != nil {
		return nil, err
	}
	warnOfFiles(ctx, o.Env, canonical)
	s, canonical, err := spec.Sent(canonical)
	if err != nil || len(args) == 0 {
		return canonical, err
	}
	s.Rename(args[0])
	return s.Encode()
}

// createAndStart leaves no cluster behind if the start fails, so that the operator can repeat the command.
func (o *operator) createAndStart(ctx context.Context, conn *remote.Conn, name string,
	canonical []byte) (*api.Cluster, error) {
	o.Env.OnInterrupt("the start is abandoned, and guests that run already keep running")
	_, err := conn.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: canonical})
	if fault.ClassOf(err) == fault.Exists {
		return nil, fault.WithHint(err, "choose another name, or use fermata cluster start or fermata cluster wait")
	}
	if err != nil {
		return nil, err
	}
	var watched bootWatch
	event, err := o.follow(ctx, func(ctx context.Context) (_ grpc.ServerStreamingClient[api.Event], err error) {
		watched.ServerStreamingClient, err = conn.StartCluster(ctx, &api.StartClusterRequest{Name: name})
		return &watched, err
	})
	switch {
	case err != nil && (ctx.Err() != nil || fault.ClassOf(err) == fault.Unknown):
		return nil, err
	case err != nil:
		return nil, errors.Join(err, forgetCluster(ctx, conn, name))
	case event.GetCluster() == nil:
		return nil, wrongResult(event)
	case watched.unbootable != nil:
		return nil, fault.New(fault.Invalid, "guest %s: %s (the cluster stays until you stop and delete it)",
			text.Shown(watched.unbootable.GetGuest()), text.Shown(watched.unbootable.GetText()))
	}
	return event.GetCluster(), nil
}

// bootWatch is the event stream of a start. It notices guests that have nothing to boot.
type bootWatch struct {
	grpc.ServerStreamingClient[api.Event]
	unbootable *api.Event
}

// Recv returns the next event.
func (w *bootWatch) Recv() (*api.Event, error) {
	event, err := w.ServerStreamingClient.Recv()
	if strings.HasPrefix(event.GetText(), api.NothingToBoot) {
		w.unbootable = event
		return &api.Event{Step: event.GetStep()}, nil // it becomes the error of the command
	}
	return event, err
}

// awaitLogins waits for the guests that can have a login.
func (o *operator) awaitLogins(ctx context.Context, conn *remote.Conn, s *spec.Spec, timeout time.Duration) error {
	var guests []access.Guest
	for _, g := range s.Guests {
		if g.CloudInit != nil && s.HasGateway(g) {
			guests = append(guests, access.Guest{Cluster: s.Name, Name: g.Name})
		}
	}
	if len(guests) == 0 {
		return nil
	}
	o.Env.OnInterrupt("the guests keep running")
	o.Env.Notice("the guests are booting; waiting up to %s for logins", timeout)
	err := access.Wait(ctx, conn, guests, timeout, func(g access.Guest) { o.Env.Notice("%s accepts logins", g) })
	if err != nil {
		return fmt.Errorf("it keeps running, but: %w", err)
	}
	return nil
}
