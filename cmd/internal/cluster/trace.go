package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"google.golang.org/grpc"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/pcapng"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/internal/plural"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func newTraceCommand(o *operator) *cobra.Command {
	var network, path string
	var length time.Duration
	c := &cobra.Command{
		Use:   "trace CLUSTER",
		Short: "Record the traffic of a network as pcapng",
		Long: `Record the frames that guests send to a network of their cluster. Read the
recording, which is in pcapng format, with tshark or Wireshark. It has one
interface for each network card, named GUEST/CARD.

The comment of a frame is the epoch in which it was sent. If a checkpoint is
taken meanwhile, a marker frame shows when each guest was saved: frames that the
guest sends after it are not part of the checkpoint. A frame that an injected
fault strikes appears again at its receiver, with the fault as its comment.

Timestamps come from the clocks of the nodes. If the recording cannot keep up,
it misses frames and reports how many; the guests lose none. It ends with Ctrl-C
or after --for.`,
		Example: `  fermata trace demo -w demo.pcapng --for 10s
  fermata trace demo --network lan | tshark -r - -T fields -e frame.comment`,
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			if length < 0 {
				return app.Usagef("--for %s: must not be negative", length)
			}
			if f, ok := o.Env.Stdout.(*os.File); ok && path == "-" && term.IsTerminal(int(f.Fd())) {
				return app.Usagef("will not write a binary trace to the terminal: name a file with -w, or use a pipe")
			}
			o.Env.OnInterrupt("the trace ends, and the guests keep running")
			return o.Call(c.Context(), "trace "+args[0], func(conn *remote.Conn) error {
				name, err := networkToTrace(c.Context(), conn, args[0], network)
				if err != nil {
					return err
				}
				// Cancel the call instead of setting a deadline. gRPC would send a deadline to
				// the coordinator, which might then return an error just before the time is up.
				ctx, cancel := context.WithCancel(c.Context())
				defer cancel()
				if length > 0 {
					defer time.AfterFunc(length, cancel).Stop()
				}
				stream, err := conn.Trace(ctx, &api.TraceRequest{Cluster: args[0], Network: name, Struck: true})
				if err != nil {
					return err
				}
				return o.writeTrace(ctx, stream, path)
			})
		},
	}
	c.Flags().StringVar(&network, "network", "", "`name` of the network, if there are several")
	c.Flags().StringVarP(&path, "write", "w", "-", "`file` to write, or - for standard output")
	c.Flags().DurationVar(&length, "for", 0, "how long to record, such as 10s (default: until Ctrl-C)")
	return c
}

// networkToTrace returns asked or, if that is empty, the only network that connects guests of
// the cluster.
func networkToTrace(ctx context.Context, conn *remote.Conn, cluster, asked string) (string, error) {
	if asked != "" {
		return asked, nil
	}
	c, err := conn.GetCluster(ctx, &api.GetClusterRequest{Name: cluster})
	if err != nil {
		return "", err
	}
	found := ""
	for _, g := range c.GetGuests() {
		for _, n := range g.GetNics() {
			if n.GetBridge() != "" {
				continue // Fermata does not see the frames on a bridge
			}
			switch found {
			case "", n.GetNetwork():
				found = n.GetNetwork()
			default:
				return "", app.Usagef("cluster %s has several networks (%s, %s): choose one with --network", cluster, found, n.GetNetwork())
			}
		}
	}
	if found == "" {
		return "", fault.New(fault.Invalid, "no running guest of cluster %s is on a network that Fermata switches", cluster)
	}
	return found, nil
}

// writeTrace writes the recording to path until the stream or ctx ends. The end of ctx is not
// an error.
func (o *operator) writeTrace(ctx context.Context, stream grpc.ServerStreamingClient[api.TraceChunk], path string) (err error) {
	out := o.Env.Stdout
	if path != "-" {
		f, err := os.Create(path)
		if err != nil {
			return fmt.Errorf("create trace: %w", err)
		}
		defer func() { err = errors.Join(err, f.Close()) }()
		out = f
	}
	t, err := pcapng.New(out)
	if err != nil {
		return err
	}
	for {
		chunk, err := stream.Recv()
		if ctx.Err() != nil || errors.Is(err, io.EOF) {
			break
		}
		if err == nil {
			err = t.Write(chunk)
		}
		if err != nil {
			return err
		}
	}
	o.Env.Notice("recorded %s and %s of guests; missed %s", plural.Count(t.Frames, "frame"),
		plural.Count(t.Points, "cut"), plural.Count(t.Lost(), "frame"))
	return nil
}
