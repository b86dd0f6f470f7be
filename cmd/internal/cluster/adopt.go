package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/retryable"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func newAdoptCommand(o *operator) *cobra.Command {
	c := &cobra.Command{
		Use:   "adopt CLUSTER GUEST=NODE:SOCKET...",
		Short: "Adopt running QEMU processes as a cluster",
		Long: `Adopt running QEMU processes as a cluster, so that Fermata can checkpoint them.
It does not matter who started them: a job script, libvirt or you. Fermata
changes neither the processes nor their command lines.

SOCKET is a QMP socket on which the QEMU process listens and that nothing else
uses (-qmp unix:SOCKET,server=on,wait=off; under libvirt, set it with
qemu:commandline). Fermata does not switch the networks of adopted guests, so a
checkpoint does not contain frames in flight between them. It does contain
their writable disks.

Checkpoint the cluster like any other. To restart it from a checkpoint, put the
disks back with "fermata checkpoints disk export", start an identical QEMU on
the same socket for each guest, with -S -incoming defer, and run
"fermata restart". To take the guests out of Fermata and leave them running, use
"fermata release".`,
		Example: `  fermata adopt job42 a=node1:/run/job42/a.qmp b=node2:/run/job42/b.qmp
  fermata checkpoint job42
  fermata release job42`,
		Args: cobra.MinimumNArgs(2),
		RunE: func(c *cobra.Command, args []string) error {
			data, err := adoptedSpec(args[0], args[1:])
			if err != nil {
				return err
			}
			if err := control.Provide(c.Context(), o.Operator); err != nil {
				return err
			}
			ctx, name := c.Context(), args[0]
			o.Env.OnInterrupt("the guests are released and keep running")
			return o.Call(ctx, "adopt cluster "+name, func(conn *remote.Conn) error {
				if _, err := conn.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: data}); err != nil {
					return err
				}
				event, err := o.Follow(ctx, remote.Request(conn.StartCluster, &api.StartClusterRequest{Name: name}))
				if err != nil {
					err = errors.Join(err, forgetCluster(ctx, conn, name))
				}
				return o.printChanged(event, err)
			})
		},
	}
	return o.Follows(c)
}

const (
	// forgetBudget limits the time to delete a cluster whose adoption failed.
	forgetBudget = 15 * time.Second
	// forgetRetry is the time between two attempts.
	forgetRetry = 100 * time.Millisecond
)

// forgetCluster deletes a cluster whose adoption failed. The coordinator refuses that while
// it is still undoing an interrupted start, so forgetCluster tries again.
func forgetCluster(ctx context.Context, conn api.OperatorClient, name string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), forgetBudget)
	defer cancel()
	err := retryable.Busy.Retry(ctx, retryable.Pace{Pause: forgetRetry}, func() error {
		_, err := conn.DeleteCluster(ctx, &api.DeleteClusterRequest{Name: name})
		return err
	})
	if err != nil {
		return fmt.Errorf("delete cluster %s: %w", name, err)
	}
	return nil
}

// adoptedSpec returns the specification of a cluster whose guests are arguments of the form
// GUEST=NODE:SOCKET.
func adoptedSpec(cluster string, guests []string) ([]byte, error) {
	var b strings.Builder
	fmt.Fprintf(&b, "name: %q\nguests:\n", cluster)
	for _, g := range guests {
		name, where, _ := strings.Cut(g, "=")
		node, socket, found := strings.Cut(where, ":")
		if !found || name == "" || node == "" || !strings.HasPrefix(socket, "/") {
			return nil, app.Usagef("%q: want GUEST=NODE:SOCKET with an absolute path", g)
		}
		fmt.Fprintf(&b, "  - name: %q\n    node: %q\n    adopt: %q\n", name, node, socket)
	}
	s, err := spec.Decode("arguments", []byte(b.String()))
	if err != nil {
		return nil, app.Usage(err)
	}
	return s.Encode()
}

func newReleaseCommand(o *operator) *cobra.Command {
	return o.Follows(&cobra.Command{
		Use:   "release CLUSTER",
		Short: "Release adopted guests and leave them running",
		Long: `Release the guests that "fermata adopt" adopted, and delete their cluster. The
guests keep running without Fermata. The checkpoints of the cluster stay.

The command refuses a cluster with guests that Fermata itself started, because
releasing those would end them.`,
		Example:           "  fermata release job42",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			o.Env.OnInterrupt("the guests keep running")
			return o.Call(c.Context(), "release cluster "+args[0], func(conn *remote.Conn) error {
				cluster, err := conn.GetCluster(c.Context(), &api.GetClusterRequest{Name: args[0]})
				if err != nil {
					return err
				}
				for _, g := range cluster.GetGuests() {
					if !g.GetAdopted() {
						return fault.New(fault.Invalid, "Fermata itself started guest %s and would end it; use fermata cluster stop", g.GetName())
					}
				}
				_, err = o.Follow(c.Context(), remote.Request(conn.StopCluster, &api.StopClusterRequest{Name: args[0]}))
				if err != nil {
					return err
				}
				if _, err := conn.DeleteCluster(c.Context(), &api.DeleteClusterRequest{Name: args[0]}); err != nil {
					return err
				}
				return o.Print(view.Released{Deleted: args[0]})
			})
		},
	})
}
