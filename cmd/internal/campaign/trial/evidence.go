package trial

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/pcapng"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// maxCapture ends a capture, so that a busy network does not fill the disk. It counts the bytes of frames.
const maxCapture = 256 << 20

// capture is the recording of a network. Each trial makes one, because a failure may not repeat.
type capture struct {
	name  string // of its file
	stop  context.CancelFunc
	ended chan struct{}
	err   error // why it is incomplete; may be read when ended is closed
}

// capture begins to record all networks.
func (v *visit) capture() (all []*capture) {
	for _, network := range v.Networks {
		ctx, stop := context.WithCancel(v.life)
		c := &capture{name: network + ".pcapng", stop: stop, ended: make(chan struct{})}
		all = append(all, c)
		v.ended.Go(func() {
			defer close(c.ended)
			defer stop()
			c.err = v.create(c.name, func(w io.Writer) error { return v.trace(ctx, network, w) })
		})
	}
	return all
}

// create writes a file of the trial.
func (v *visit) create(name string, write func(io.Writer) error) error {
	f, err := os.Create(filepath.Join(v.dir, name))
	if err != nil {
		return err
	}
	w := bufio.NewWriter(f)
	return errors.Join(write(w), w.Flush(), f.Close())
}

// trace records a network until ctx ends.
func (v *visit) trace(ctx context.Context, network string, to io.Writer) error {
	w, err := pcapng.New(to)
	if err != nil {
		return err
	}
	stream, err := v.Operator.Trace(ctx, &api.TraceRequest{Cluster: v.Cluster, Network: network, Struck: true})
	for size := 0; err == nil; {
		var chunk *api.TraceChunk
		if chunk, err = stream.Recv(); err != nil {
			break
		}
		for _, f := range chunk.GetFrames() {
			size += len(f.GetData())
		}
		if size > maxCapture {
			return fmt.Errorf("it has only the first %d MiB", maxCapture>>20)
		}
		if err := w.Write(chunk); err != nil {
			return err
		}
	}
	switch {
	case ctx.Err() == nil && !errors.Is(err, io.EOF):
		if fault.ClassOf(err) == fault.Unavailable { // only a broken capture shows that a data plane has died
			v.lose(oneLine(fmt.Sprintf("network %s may have lost frames, because its capture has ended: %v", network, err)))
		}
		return err
	case w.Lost() > 0:
		return fmt.Errorf("it lacks %d frames", w.Lost())
	}
	return nil
}

// keep saves the consoles and the captures and, after a failure, the guests. relative is the trial's directory.
func (v *visit) keep(ctx context.Context, t outcome.Trial, relative string, captures []*capture) *outcome.Evidence {
	e := &outcome.Evidence{}
	problem := func(what string, err error) {
		if err != nil {
			e.Problems = append(e.Problems, oneLine(what+": "+err.Error()))
		}
	}
	if t.Verdict == outcome.Fail {
		var err error
		e.Checkpoint, err = v.Checkpoint(ctx, fmt.Sprintf("trial %d has failed", t.Number))
		problem("checkpoint", err)
	}
	for _, c := range captures {
		c.stop()
		<-c.ended
		e.Captures = append(e.Captures, filepath.Join(relative, c.name))
		problem(c.name, c.err)
	}
	v.keepConsoles(ctx, e, relative, problem)
	return e
}

func (v *visit) keepConsoles(ctx context.Context, e *outcome.Evidence, relative string, problem func(string, error)) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTime) // the next rewind empties the consoles
	defer cancel()
	for _, guest := range v.Guests {
		name, end := guest+".log", &tail{limit: tailBytes}
		problem(name, v.create(name, func(w io.Writer) error {
			_, gap, err := v.readLog(ctx, guest, 0, false, &render.Filtered{To: io.MultiWriter(w, end)}) // for cat
			problem(name, gap.Err(guest))
			return err
		}))
		kept := outcome.Console{Guest: guest, Path: filepath.Join(relative, name), Tail: end.String()}
		e.Consoles = append(e.Consoles, kept)
	}
}

// timelineFile has a line of JSON for each event so far, for commands on the host.
const timelineFile = "timeline.jsonl"

// events returns the timeline so far, in order.
func (v *visit) events() (begun time.Time, all []outcome.Event) {
	v.mu.Lock()
	defer v.mu.Unlock()
	all = append([]outcome.Event{}, v.timeline...)
	slices.SortStableFunc(all, func(a, b outcome.Event) int { return cmp.Compare(a.AtUS, b.AtUS) })
	return v.begun, all
}

// writeTimeline brings the timelineFile up to date. Its times can be compared with those that a load has noted.
func (v *visit) writeTimeline() {
	type line struct {
		UnixNS int64 `json:"unix_ns"`
		outcome.Event
	}
	begun, events := v.events()
	if err := v.create(timelineFile, func(w io.Writer) (err error) {
		for i := 0; i < len(events) && err == nil; i++ {
			err = json.NewEncoder(w).Encode(line{begun.UnixNano() + 1000*int64(events[i].AtUS), events[i]})
		}
		return err
	}); err != nil {
		v.lose(oneLine("the timeline cannot be written: " + err.Error()))
	}
}

// Checkpoint takes a checkpoint of the cluster, and returns its ID. Its label names the campaign and what.
func (s Stage) Checkpoint(ctx context.Context, what string) (string, error) {
	label := "campaign " + text.Clip(text.Shown(s.File.Name), 100) + ": " + what
	req := &api.CheckpointRequest{Cluster: s.Cluster, Label: label}
	last, err := remote.Request(s.Operator.TakeCheckpoint, req).Await(ctx, nil)
	return last.GetCheckpoint().GetId(), err
}
