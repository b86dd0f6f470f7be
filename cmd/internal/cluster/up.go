package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/cluster/services"
	"fermata/cmd/internal/container"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/publish/keeper"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/upspec"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

func newUpCommand(o *operator) *cobra.Command {
	var f upspec.Flags
	var files upspec.Files
	var ports keeper.Choice
	var waits, cloudInit bool
	var timeout time.Duration
	c := &cobra.Command{
		Use:   "up [CLUSTER] [-- COMMAND...]",
		Short: "Create and start a cluster, and wait for its guests",
		Long: `Create a cluster, start it, and wait until its guests accept a login.

With --image, the guests are named g1, g2 and so on. They boot from a cloud
image that "fermata image add" has stored, and share a network with a gateway.
cloud-init gives them their names and the keys for "fermata ssh".

With --container, they run the entry point of a container's image instead, or a
COMMAND; "fermata container pull --help" lists the sources. The console has its
output. A guest powers off if that ends with status 0, and fails otherwise. It
has the image's user, and a disk of 32 GiB for what it writes.

With --file, a specification describes the cluster, and CLUSTER replaces its
name. The command waits only for guests that have cloud_init and a gateway.

FILE may be a Compose file, and further ones override it. Each container becomes
a guest, with 512 MiB unless it has a limit or --service-memory says otherwise.
Your Docker or Podman builds the images that have the key build. The command
waits until all services are healthy or have completed, and names any that fail.

The ports of containers stay open on this machine while the cluster runs; see
"fermata cluster ports". --ports free takes any free numbers instead of the
given ones, and --ports none opens nothing. The cluster keeps this choice.

A guest accepts logins before cloud-init has run its user data. The command says
if that is still going on. With --wait-cloud-init, it waits for the end, and its
status is 2 if cloud-init has failed.

If the start fails, the cluster is deleted again. If a guest is not ready in
time, the cluster keeps running: look at its console and its screen, or wait on
with "fermata cluster wait". "fermata down" undoes this command.

Without KVM, the processor is x86-64-v2 by default. For an image that needs
x86-64-v3, such as RHEL 10, give --cpu host, which has all that the nodes can
emulate. --cpu also takes a model of QEMU with flags, like the key cpu.

A disk keeps its size. To move to a larger one, end the programs in the guest,
save its disk as an image, and boot a new cluster from that:

  fermata image save grown sim/g1
  fermata up sim2 --image grown --disk-size 40GiB

cloud-init then grows the root file system, but needs some free space for that.
Only files move, not memory, and each new guest gets those of the saved one.
The old cluster keeps running until you take it down. A container cannot be
saved; start a new one with a larger disk, and move its files with "fermata cp".`,
		Example: `  fermata up sim --image debian --count 3
  fermata up sim --image debian --memory 8GiB --user-data setup.yaml
  fermata up sim --image debian --user-data setup.yaml --wait-cloud-init
  fermata up sim --container docker://debian:12 -- sleep infinity
  fermata up -f cluster.yaml
  fermata up -f compose.yaml --profile test --service-memory kafka=2GiB`,
	}
	c.Args = func(c *cobra.Command, args []string) error {
		err := verb.Names("[CLUSTER]")(c, f.TakeCommand(args, c.ArgsLenAtDash()))
		if c.Flags().Changed("container") {
			if err != nil && f.Container == "" { // an unset variable
				return fmt.Errorf("%s: --container is empty", c.CommandPath())
			}
			return fault.WithHint(err, "put -- before a command")
		}
		return err
	}
	described := describing(&f)
	c.RunE = func(c *cobra.Command, args []string) error {
		if timeout <= 0 {
			return app.Usagef("--timeout %s: want a positive duration", timeout)
		}
		if cloudInit && !waits {
			return app.Usagef("--wait-cloud-init cannot be combined with --wait=false")
		}
		s, err := o.specToUp(c.Context(), &f, described, &files, f.TakeCommand(args, c.ArgsLenAtDash()))
		if err != nil {
			return err
		}
		guests, unseen := withLogins(s)
		if cloudInit && (len(guests) == 0 || unseen) {
			return app.Usagef("--wait-cloud-init needs guests with cloud_init, and a gateway on a network of each")
		}
		containers, awaited := containersOf(s), services.Of(s)
		canonical, err := o.toSend(c.Context(), &files, s, ports)
		if err != nil {
			return err
		}
		if err := control.Provide(c.Context(), o.Operator); err != nil {
			return err
		}
		return o.Call(c.Context(), "bring up cluster "+s.Name, func(conn *remote.Conn) error {
			cluster, err := o.createAndStart(c.Context(), conn, s.Name, canonical)
			if err == nil && waits && len(guests) > 0 {
				// Even if a recovery follows, its program would probably end again.
				isContainer := func(_ *api.Cluster, g *api.GuestStatus) bool { return slices.Contains(containers, g.GetName()) }
				err = access.Watching(c.Context(), conn, s.Name, isContainer, func(ctx context.Context) error {
					until := time.Now().Add(timeout)
					if err := o.awaitBoot(ctx, conn, guests, timeout, cloudInit); err != nil {
						return err
					}
					return awaited.Await(ctx, conn, until, func(g access.Guest) { o.Env.Notice("%s is ready", g) })
				})
			}
			if err != nil {
				return err
			}
			return o.printWithPorts(cluster, o.ports().Open(c.Context(), cluster))
		})
	}
	c.Flags().AddFlagSet(described)
	verb.FileFlags(c.Flags(), &files)
	c.Flags().BoolVar(&waits, "wait", true, "wait for logins and services")
	addPortsFlag(c, &ports)
	c.Flags().BoolVar(&cloudInit, "wait-cloud-init", false, "also wait for the end of cloud-init")
	c.Flags().DurationVar(&timeout, "timeout", 10*time.Minute, "how long to wait")
	return o.Follows(c)
}

// describing returns the flags whose values f receives.
func describing(f *upspec.Flags) *pflag.FlagSet {
	set := pflag.NewFlagSet("", pflag.ContinueOnError)
	set.StringVar(&f.Image, "image", "", "`name` of the base image")
	set.StringVar(&f.Container, "container", "", "`source` of a container's image")
	set.StringVar(&f.App, "app", "", "`name` of the app to run, in a SIF")
	set.IntVar(&f.Count, "count", 1, "number of guests")
	set.StringVar(&f.Memory, "memory", "1GiB", "`size` of each guest's memory")
	set.IntVar(&f.VCPUs, "vcpus", 1, "processors of each guest")
	set.StringVar(&f.CPU, "cpu", "", "CPU `model` of QEMU, or host")
	set.StringVar(&f.DiskSize, "disk-size", "", "`size` of each disk (default: the image's)")
	set.StringVar(&f.Firmware, "firmware", "auto", "auto, bios or uefi")
	set.StringVar(&f.Accel, "accel", "auto", "auto, kvm or tcg")
	set.StringVar(&f.User, "user", "root", "`name` of the user who logs in")
	set.StringArrayVar(&f.SSHKeys, "ssh-key", nil, "`file` with public keys (repeatable)")
	set.StringVar(&f.UserData, "user-data", "", "`file` with user data for cloud-init")
	set.BoolVar(&f.NAT, "nat", false, "let the guests reach the outside")
	return set
}

// specToUp returns the specification from the file, or else from the flags in described.
func (o *operator) specToUp(ctx context.Context, f *upspec.Flags, described *pflag.FlagSet, files *upspec.Files,
	args []string) (s *spec.Spec, err error) {
	if !files.Given() {
		if err := files.WithoutCompose(); err != nil {
			return nil, err
		}
		if len(args) == 0 || !f.HasImage() {
			return nil, app.Usagef("give CLUSTER and --image or --container, or --file")
		}
		f.UserGiven = described.Changed("user")
		return f.Spec(args[0])
	}
	described.VisitAll(func(flag *pflag.Flag) {
		if flag.Changed {
			err = app.Usagef("--%s cannot be combined with --file; put it into the file", flag.Name)
			if slices.Contains([]string{"memory", "vcpus", "cpu"}, flag.Name) {
				err = fault.WithHint(err, "for a Compose file, give --service-"+flag.Name)
			}
		}
	})
	if err != nil {
		return nil, err
	}
	if s, err = files.Read(ctx, o.Env, cmp.Or(args...)); err != nil {
		return nil, err
	}
	if warnOfFiles(ctx, o.Env, s); len(args) == 0 {
		return s, nil
	}
	s.Rename(args[0])
	renamed, err := s.Encode()
	if err == nil {
		_, err = spec.Decode("specification", renamed) // which checks the name
	}
	return s, err
}

// toSend returns the canonical form of an operator's specification, in which containers have become guests.
func (o *operator) toSend(ctx context.Context, files *upspec.Files, s *spec.Spec, ports keeper.Choice) ([]byte, error) {
	if err := control.Fit(o.Operator, s); err != nil {
		return nil, err
	}
	if err := files.Provide(ctx, o.Env); err != nil {
		return nil, app.Cause(ctx, err)
	}
	published := ports.Of(s)
	caller := container.Caller{Env: o.Env, Remote: o.Remote, Progress: o.Progress}
	if _, err := caller.Resolve(ctx, s, plan.Service); err != nil {
		return nil, app.Cause(ctx, err)
	}
	if err := keeper.Record(s, published); err != nil {
		return nil, err
	}
	return s.Encode()
}

// createAndStart leaves no cluster behind if the start fails, so that the operator can repeat the command.
func (o *operator) createAndStart(ctx context.Context, conn *remote.Conn, name string,
	canonical []byte) (*api.Cluster, error) {
	o.Env.OnInterrupt("the start is abandoned, and guests that run already keep running")
	created, err := conn.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: canonical})
	if fault.ClassOf(err) == fault.Exists {
		return nil, fault.WithHint(err,
			"choose another name, or use fermata cluster start or fermata cluster wait; fermata down removes it")
	}
	if err != nil {
		return nil, err
	}
	reserved, err := o.ports().Reserve(ctx, created)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w, or give --ports free", err), forgetCluster(ctx, conn, name))
	}
	defer reserved.Close()
	var watched bootWatch
	event, err := o.Follow(ctx, func(ctx context.Context) (_ remote.Events, err error) {
		watched.Events, err = conn.StartCluster(ctx, &api.StartClusterRequest{Name: name})
		return &watched, err
	})
	switch {
	case err != nil && (ctx.Err() != nil || fault.ClassOf(err) == fault.Unknown):
		return nil, err
	case err != nil:
		return nil, errors.Join(err, forgetCluster(ctx, conn, name))
	case event.GetCluster() == nil:
		return nil, verb.WrongResult(event)
	case watched.unbootable != nil:
		return nil, fault.New(fault.Invalid, "guest %s: %s (the cluster stays until fermata down)",
			text.Shown(watched.unbootable.GetGuest()), text.Shown(watched.unbootable.GetText()))
	}
	if err := o.ports().Keep(ctx, created, reserved); err != nil {
		return nil, fmt.Errorf("it keeps running, but: %w", err)
	}
	return event.GetCluster(), nil
}

// bootWatch is the event stream of a start. It notices guests that have nothing to boot.
type bootWatch struct {
	remote.Events
	unbootable *api.Event
}

// Recv returns the next event.
func (w *bootWatch) Recv() (*api.Event, error) {
	event, err := w.Events.Recv()
	if strings.HasPrefix(event.GetText(), api.NothingToBoot) {
		w.unbootable = event
		return &api.Event{Step: event.GetStep()}, nil // it becomes the error of the command
	}
	return event, err
}

// withLogins returns the guests that can have a login. unseen reports whether others have cloud_init, too.
func withLogins(s *spec.Spec) (guests []access.Guest, unseen bool) {
	for _, g := range s.Guests {
		if s.HasLogin(g) {
			guests = append(guests, access.Guest{Cluster: s.Name, Name: g.Name})
		} else if g.CloudInit != nil {
			unseen = true
		}
	}
	return guests, unseen
}

// awaitBoot waits for guests that have just begun to boot.
func (o *operator) awaitBoot(ctx context.Context, conn *remote.Conn, guests []access.Guest, timeout time.Duration,
	cloudInit bool) error {
	awaited, ready := "logins", "accepts logins"
	if cloudInit {
		awaited, ready = "logins and the end of cloud-init", "is ready"
	}
	o.Env.OnInterrupt("the guests keep running")
	o.Env.Notice("the guests are booting; waiting up to %s for %s", timeout, awaited)
	err := o.awaitGuests(ctx, conn, guests, timeout, cloudInit, func(g access.Guest) { o.Env.Notice("%s %s", g, ready) })
	if err != nil && !errors.Is(err, access.ErrEnded) {
		return fmt.Errorf("it keeps running, but: %w", err)
	}
	return err
}
