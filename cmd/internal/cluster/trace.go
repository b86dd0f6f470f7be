package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
	"github.com/gopacket/gopacket/pcapgo"
	"github.com/spf13/cobra"
	"golang.org/x/term"
	"google.golang.org/grpc"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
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
guest sends after it are not part of the checkpoint.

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
			return o.call(c.Context(), "trace "+args[0], func(conn *remote.Conn) error {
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
				stream, err := conn.Trace(ctx, &api.TraceRequest{Cluster: args[0], Network: name})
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
	t, err := newTracer(out)
	if err != nil {
		return err
	}
	for {
		chunk, err := stream.Recv()
		if ctx.Err() != nil || errors.Is(err, io.EOF) {
			break
		}
		if err == nil {
			err = t.write(chunk)
		}
		if err != nil {
			return err
		}
	}
	lost := uint64(0)
	for _, n := range t.lost {
		lost += n
	}
	o.Env.Notice("recorded %d frames and %d cuts of guests; missed %d frames", t.frames, t.points, lost)
	return nil
}

// tracer writes a recording as pcapng (draft-ietf-opsawg-pcapng).
type tracer struct {
	w              *pcapgo.NgWriter
	cards          map[string]int    // interface by GUEST/CARD
	lost           map[string]uint64 // frames that were not recorded, by node
	frames, points uint64            // frames and cuts that were written
}

// newTracer writes the head of a file. write adds each interface before its first frame.
func newTracer(out io.Writer) (*tracer, error) {
	w, err := pcapgo.NewNgWriterInterface(out, cardInterface("fermata"), pcapgo.NgWriterOptions{
		SectionInfo: pcapgo.NgSectionInfo{Application: app.Name},
	})
	if err != nil {
		return nil, fmt.Errorf("write trace: %w", err)
	}
	return &tracer{w: w, cards: map[string]int{}, lost: map[string]uint64{}}, w.Flush()
}

func cardInterface(name string) pcapgo.NgInterface {
	return pcapgo.NgInterface{Name: name, LinkType: layers.LinkTypeEthernet, TimestampResolution: 9}
}

// write writes a chunk and flushes it, so that a program at the other end of a pipe sees it at
// once.
func (t *tracer) write(chunk *api.TraceChunk) error {
	t.lost[chunk.GetNode()] = chunk.GetLost()
	for _, f := range chunk.GetFrames() {
		card := f.GetGuest() + "/" + f.GetNic()
		id, known := t.cards[card]
		if !known {
			var err error
			if id, err = t.w.AddInterface(cardInterface(card)); err != nil {
				return fmt.Errorf("write trace: %w", err)
			}
			t.cards[card] = id
		}
		data, comment := f.GetData(), fmt.Sprintf("epoch %d", f.GetEpoch())
		if f.GetPoint() {
			comment = fmt.Sprintf("cut %d: point of guest %s", f.GetEpoch(), f.GetGuest())
			data = pointFrame(f.GetMac(), comment)
			t.points++
		} else {
			t.frames++
		}
		info := gopacket.CaptureInfo{
			Timestamp: time.Unix(0, f.GetUnixNs()), CaptureLength: len(data), Length: len(data), InterfaceIndex: id,
		}
		if err := t.w.WritePacketWithOptions(info, data, pcapgo.NgPacketOptions{Comments: []string{comment}}); err != nil {
			return fmt.Errorf("write trace: %w", err)
		}
	}
	if err := t.w.Flush(); err != nil {
		return fmt.Errorf("write trace: %w", err)
	}
	return nil
}

// etherTypePoint is IEEE 802 Local Experimental Ethertype 2, which no protocol uses.
const etherTypePoint = 0x88b6

// pointFrame returns the frame that marks the cut of a guest in a recording. No guest ever sent
// it: it has the source address mac, no destination, and text as its payload.
func pointFrame(mac []byte, text string) []byte {
	b := make([]byte, 14, 14+len(text))
	copy(b[6:12], mac)
	binary.BigEndian.PutUint16(b[12:], etherTypePoint)
	return append(b, text...)
}
