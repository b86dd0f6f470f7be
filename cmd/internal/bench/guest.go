package bench

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// answerBudget limits the wait for a guest's answer, or for its progress.
	answerBudget = time.Minute
	// lookEvery is the pause between two looks at a guest's progress.
	lookEvery = 25 * time.Millisecond
	// tries is how many answers a reading is chosen from.
	tries = 3
	// longestLine is more than any answer has.
	longestLine = 64
)

// guest talks to the program in internal/benchguest over its console.
type guest struct {
	name, node string
	console    grpc.BidiStreamingClient[api.AttachRequest, api.AttachReply]
	ctx        context.Context // of the console
	detach     context.CancelCauseFunc
	unread     []byte
}

// reading is the progress of a guest at a time. The clock is ours, because a guest's stops with it.
type reading struct {
	at       time.Time
	written  uint64 // MiB
	received uint64 // bytes
}

// attach connects to the guest until ctx ends or g.detach is called.
func (g *guest) attach(ctx context.Context, op api.OperatorClient) (err error) {
	g.unread = nil
	g.ctx, g.detach = context.WithCancelCause(ctx)
	if g.console, err = op.Attach(g.ctx); err == nil {
		g.send(&api.AttachRequest{Target: &api.AttachTarget{Cluster: clusterName, Guest: g.name, Console: true}})
	}
	return err
}

func (g *guest) send(req *api.AttachRequest) {
	_ = g.console.Send(req) // the next Recv has the reason of a failure
}

// await returns the next answer that begins with tag. The console also shows older ones.
func (g *guest) await(tag uint32) (r reading, _ error) {
	silent := fault.New(fault.Deadline, "no answer for %s", answerBudget)
	defer time.AfterFunc(answerBudget, func() { g.detach(silent) }).Stop()
	for {
		line, rest, whole := bytes.Cut(g.unread, []byte("\n"))
		if whole {
			g.unread = rest
			var got uint32
			if _, err := fmt.Sscanf(string(line), " %x %x %x", &got, &r.written, &r.received); err == nil && got == tag {
				return r, nil
			}
			continue
		}
		reply, err := g.console.Recv()
		if err != nil {
			if g.ctx.Err() != nil {
				err = context.Cause(g.ctx)
			}
			return r, fmt.Errorf("guest on node %s: %w", g.node, err)
		}
		g.unread = append(line[max(0, len(line)-longestLine):], reply.GetData()...)
	}
}

// ask sends commands. It returns the guest's progress after them, and how long the answer took.
func (g *guest) ask(commands string) (reading, time.Duration, error) {
	tag, asked := rand.Uint32()|1, time.Now()
	g.send(&api.AttachRequest{Data: fmt.Appendf(nil, "%s%xQ", commands, tag)})
	r, err := g.await(tag)
	took := time.Since(asked)
	r.at = asked.Add(took / 2)
	return r, took, err
}

func (g *guest) tell(commands string) error {
	_, _, err := g.ask(commands)
	return err
}

// read returns the quickest of some answers, because its time is known best.
func (g *guest) read() (best reading, _ error) {
	least := answerBudget
	for range tries {
		r, took, err := g.ask("")
		if err != nil {
			return r, err
		}
		if took <= least {
			best, least = r, took
		}
	}
	return best, nil
}

// write returns when the guest has written at least so much more.
func (g *guest) write(mib int64) error {
	first, _, err := g.ask("")
	if err != nil {
		return err
	}
	moved := first
	return wait.Until(g.ctx, lookEvery, func() (bool, error) {
		r, _, err := g.ask("")
		switch {
		case err != nil:
			return false, err
		case r.written > moved.written:
			moved = r
		case r.written < moved.written || r.at.Sub(moved.at) > answerBudget:
			return false, fault.New(fault.Aborted, "the guest on node %s has stopped working", g.node)
		}
		return r.written >= first.written+uint64(mib), nil
	})
}

// span is the time between two readings of a guest.
type span struct{ from, to reading }

func (s span) seconds() float64 { return s.to.at.Sub(s.from.at).Seconds() }
func (s span) written() float64 { return float64(s.to.written) - float64(s.from.written) }

// lossOf returns the seconds by which a guest has fallen behind between two calm spans, and its usual MiB/s.
func lossOf(before, after span) (lost, usual float64, _ error) {
	during := span{before.to, after.from}
	if before.written() <= 0 || during.written() < 0 || after.written() <= 0 {
		return 0, 0, fault.New(fault.Aborted, "a guest has stopped working")
	}
	usual = (before.written() + after.written()) / (before.seconds() + after.seconds())
	return during.seconds() - during.written()/usual, usual, nil
}
