package trials

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gopacket/gopacket/pcapgo"

	"fermata/experiments/guests"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/wait/waittest"
)

// capturedFrame is a frame of a pcapng file.
type capturedFrame struct{ card, comment, data string }

// captured returns the whole frames of a file that is being written.
func (r *rig) captured(path string) (frames []capturedFrame) {
	r.Helper()
	text, _ := os.ReadFile(path) // it may not exist yet
	reader, err := pcapgo.NewNgReader(bytes.NewReader(text), pcapgo.NgReaderOptions{})
	for err == nil {
		data, info, options, readErr := reader.ReadPacketDataWithOptions()
		if err = readErr; err == nil {
			card, err := reader.Interface(info.InterfaceIndex)
			r.check(err)
			frames = append(frames, capturedFrame{card.Name, strings.Join(options.Comments, " "), string(data)})
		}
	}
	if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		r.Fatal(err)
	}
	return frames
}

// TestTrace_MarksStruckFrames corrupts frames between two nodes. "fermata trace" must have each as it was sent, and a
// marked copy at its receiver. A caller that has not asked for copies must get none.
func TestTrace_MarksStruckFrames(t *testing.T) {
	r := newRig(t, 2)
	r.app.Work, r.app.Canary = guests.RunCanary, guests.Canary{Rate: 20, SizeBytes: 64, Length: time.Hour}
	r.start()
	r.bring()
	operator, err := client.Dial(t.Context(), client.Lab(r.Dir))
	r.check(err)
	defer operator.Close()
	ctx, interrupt := context.WithTimeout(t.Context(), bootBudget)
	defer interrupt()
	plain, err := operator.Operator().Trace(ctx, &api.TraceRequest{Cluster: r.cluster, Network: "lan"})
	r.check(err)
	readPlainTo := func(until time.Time) { // the receiver's node reports in order
		for past := false; !past; {
			chunk, err := plain.Recv()
			r.check(err)
			for _, f := range chunk.GetFrames() {
				if past = past || f.GetGuest() == "g2" && f.GetUnixNs() > until.UnixNano(); f.GetStruck() != "" {
					t.Errorf("a trace without struck frames has %v", f)
				}
			}
		}
	}
	readPlainTo(time.Now())

	path, ended := filepath.Join(r.Dir, "trace.pcapng"), make(chan error)
	go func() { ended <- r.Command(ctx, r.Output(), nil, "trace", r.cluster, "-w", path) }()
	defer func() {
		if interrupt(); !errors.Is(<-ended, context.Canceled) {
			t.Error("the trace has ended by itself")
		}
	}()
	waittest.Until(t, stepBudget, "frames of both guests", func() bool {
		cards := map[string]bool{}
		for _, f := range r.captured(path) {
			cards[f.card] = true
		}
		return len(cards) == 2
	})

	// The skipped frames include those that were on their way when the trace began.
	const count = 3
	f, err := parseFault("corrupt guests=g1 to=g2 one-way port=7700 skip=10 count=3")
	r.check(err)
	in, err := operator.Inject(ctx, r.cluster, f)
	r.check(err)
	var copies []capturedFrame
	waittest.Until(t, stepBudget, "copies of frames that g1 has sent", func() bool {
		all := r.captured(path)
		copies = slices.DeleteFunc(slices.Clone(all), func(f capturedFrame) bool {
			return strings.HasPrefix(f.comment, "epoch") || !slices.Contains(all, capturedFrame{"g1/eth0", "epoch 1", f.data})
		})
		return len(copies) >= count
	})
	if len(copies) != count {
		t.Errorf("%d copies, want %d", len(copies), count)
	}
	want := "copy for fault " + in.GetId() + ": corrupt, from g1 to g2"
	for _, c := range copies {
		if c.card != "g2/eth0" || c.comment != want {
			t.Errorf("a copy at %s with %q, want it at g2/eth0 with %q", c.card, c.comment, want)
		}
	}
	readPlainTo(time.Now())
}
