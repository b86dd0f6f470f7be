package trials

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gopacket/gopacket/pcapgo"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/failpoint"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// late is the delay of the cut on one node.
const late = 2 * time.Second

// TestLong_Cut_OneNodeIsLate takes checkpoints of guests that constantly send each other numbered
// datagrams. One guest is cut two seconds after the others. In the meantime:
//
//   - The others send datagrams to the late guest. These are sent after the cut. If its image
//     contained one, the guest would get it twice after a rollback.
//   - The late guest sends datagrams to the others. These are sent before the cut, and the
//     checkpoint records them. One checkpoint is taken without them, as a control: after a
//     rollback to it, datagrams must be missing.
//
// The test also searches the first checkpoint's images for every datagram that was sent. No
// guest may pause to wait for the late one, except in a barrier cut.
//
// It takes about 1 minute.
func TestLong_Cut_OneNodeIsLate(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	r := newRig(t, 3)
	r.withFailpoints()
	r.imageFiles = guests.ImageFiles
	r.app.Count, r.app.Work = 3, guests.RunCanary
	r.app.Canary = guests.Canary{Rate: 100, SizeBytes: 200, Length: 20 * time.Second, Wires: guests.AllWires}
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	r.must(nil, "cluster", "start", r.cluster)
	r.arm("n2", string(failpoint.AgentBeforeCut)+"=delay("+late.String()+")")
	r.sending()

	endTrace := r.trace()
	coloured := r.checkpoint("--mode", "live", "--cut", "coloured")
	if coloured.SkewMS < result.Milliseconds(late)*9/10 || coloured.MaxPauseMS > result.Milliseconds(late)/2 || coloured.FramesRecorded == 0 || coloured.Cut != "coloured" {
		t.Errorf("%+v: want a coloured cut with a skew of %s, for which no guest paused, and recorded frames", coloured, late)
	}
	trace := endTrace(coloured.ID)
	discarded := r.checkpoint("--mode", "live", "--cut", "coloured", "--discard-channels")
	if discarded.FramesDiscarded == 0 {
		t.Errorf("%+v: want discarded frames", discarded)
	}
	barrier := r.checkpoint("--mode", "live", "--cut", "barrier")
	if barrier.MaxPauseMS < result.Milliseconds(late)*9/10 || barrier.SkewMS < result.Milliseconds(late)*9/10 || barrier.Cut != "barrier" {
		t.Errorf("%+v: want a barrier cut in which the first guest waited %s for the last", barrier, late)
	}
	if totals := r.counted(); !totals.Clean() {
		t.Errorf("after three checkpoints: %+v, want nothing lost, duplicated or reordered", totals)
	}
	r.searchOrphans(coloured.ID, trace)
	for _, back := range []struct {
		to         checkpoint
		incomplete bool
	}{{discarded, true}, {coloured, false}, {barrier, false}} {
		r.must(nil, "rollback", r.cluster, "--from", back.to.ID)
		totals := r.counted()
		t.Logf("after a rollback to %s (%s cut, %d frames recorded, %d discarded): %+v", back.to.ID, back.to.Cut, back.to.FramesRecorded, back.to.FramesDiscarded, totals)
		if back.incomplete {
			if totals.Lost == 0 || totals.Doubled != 0 || totals.Corrupt != 0 {
				t.Errorf("after a rollback without recorded frames: %+v, want lost datagrams and no duplicates", totals)
			}
		} else if !totals.Clean() {
			t.Errorf("after a rollback to %s: %+v, want nothing lost, duplicated or reordered", back.to.ID, totals)
		}
	}
	r.wantShortPause("coloured")
	r.arm("n2", "")
	r.wantShortPause("coloured")
	r.wantShortPause("barrier")
}

// wantShortPause wants a checkpoint in which no guest waits for another. It tries again, because a busy machine may
// prolong a pause, too.
func (r *rig) wantShortPause(cut string) {
	r.Helper()
	waittest.Until(r, stepBudget, "a "+cut+" cut with short pauses", func() bool {
		cp := r.checkpoint("--mode", "live", "--cut", cut)
		if len(cp.Guests) != r.app.Count {
			r.Fatalf("%+v: want %d guests", cp, r.app.Count)
		}
		return cp.MaxPauseMS <= 160
	})
}

// tracedFrame is a frame from a trace of the cluster's network.
type tracedFrame struct {
	guest    string // the sender
	afterCut bool   // sent after the checkpoint cut its sender
	data     []byte
}

// trace starts a trace of the cluster's network. The returned function ends it, as Ctrl-C does, and
// returns its frames. It also checks that the trace contains the checkpoint's cut: one mark
// for each guest, with frames of the older epoch before it and frames of the checkpoint's
// epoch after it.
func (r *rig) trace() (end func(checkpointID string) []tracedFrame) {
	r.Helper()
	path := filepath.Join(r.Dir, "trace.pcapng")
	ctx, interrupt := context.WithCancel(r.Context())
	r.Cleanup(interrupt)
	ended := make(chan error, 1)
	go func() { ended <- r.Command(ctx, r.Output(), nil, "trace", r.cluster, "-w", path) }()
	err := labrun.Poll(r.Context(), stepBudget, "the trace to begin", func() (bool, error) {
		_, err := os.Stat(path)
		return err == nil, nil
	})
	if err != nil {
		r.Fatal(err)
	}
	return func(checkpointID string) (frames []tracedFrame) {
		r.Helper()
		interrupt()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			r.Fatal(err)
		}
		f, err := os.Open(path)
		if err != nil {
			r.Fatal(err)
		}
		defer f.Close()
		reader, err := pcapgo.NewNgReader(f, pcapgo.NgReaderOptions{})
		if err != nil {
			r.Fatal(err)
		}
		_, epoch, _ := strings.Cut(checkpointID, "@")
		cuts, older, newer := map[string]int{}, map[string]int{}, map[string]int{}
		for {
			data, info, opts, err := reader.ReadPacketDataWithOptions()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				r.Fatal(err)
			}
			card, err := reader.Interface(info.InterfaceIndex)
			if err != nil {
				r.Fatal(err)
			}
			guest, _, _ := strings.Cut(card.Name, "/")
			afterCut := cuts[card.Name] > 0
			switch comment := strings.Join(opts.Comments, " "); {
			case strings.HasPrefix(comment, "cut "+epoch+":"):
				cuts[card.Name]++
				continue
			case comment == "epoch "+epoch:
				newer[card.Name]++
				if !afterCut {
					r.Errorf("%s sent a frame of epoch %s before its cut", card.Name, epoch)
				}
			default:
				older[card.Name]++
				if afterCut {
					r.Errorf("%s sent a frame of %s after its cut", card.Name, comment)
				}
			}
			frames = append(frames, tracedFrame{guest: guest, afterCut: afterCut, data: data})
		}
		r.Logf("trace: cuts %v, older frames %v, newer frames %v", cuts, older, newer)
		for i := 1; i <= r.app.Count; i++ {
			card := guests.Name(i) + "/eth0"
			if cuts[card] != 1 || older[card] == 0 || newer[card] == 0 {
				r.Errorf("trace of %s: %d cuts, %d older and %d newer frames, want one cut between frames", card, cuts[card], older[card], newer[card])
			}
		}
		return frames
	}
}

// sending waits until the canary of every guest sends and has received something.
func (r *rig) sending() {
	r.Helper()
	err := r.consoles().Await(r.Context(), bootBudget, "canaries of all guests to send", func(all map[string][]byte) (bool, error) {
		sending := 0
		for _, console := range all {
			if labrun.Sends(console) {
				sending++
			}
		}
		return sending == r.app.Count, nil
	})
	if err != nil {
		r.Fatal(err)
	}
}

// counted waits until all canaries have ended, and returns the sum of their counts.
func (r *rig) counted() guests.Totals {
	r.Helper()
	var s guests.Summary
	err := r.consoles().Await(r.Context(), bootBudget, "canaries of all guests to end", func(all map[string][]byte) (done bool, err error) {
		s, err = labrun.Summarise(all)
		return s.CanaryComplete, err
	})
	if err != nil {
		r.Fatal(err)
	}
	return s.Totals
}
