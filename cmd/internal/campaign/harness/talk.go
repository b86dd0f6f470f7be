package harness

import (
	"context"
	"encoding/json"
	"io"
	"slices"
	"sync"
	"time"

	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/cmd/internal/container/plan"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	// beat is the time between two signs of life. Without them, a talk would not notice that its guest has booted.
	beat = time.Second
	// maxTalk bounds what a guest can make this process read, in bytes.
	maxTalk = 1 << 30
)

// talk is one connection to the init of a guest. The session's lock guards it.
type talk struct {
	unsent  []testimony.Order
	done    int // the number of the last order that the init has obeyed
	records int // that it has brought
}

func (s *Session) keepTalking(ctx context.Context, g *guest) {
	_ = wait.Until(ctx, beat/4, func() (bool, error) { // until the session ends
		err := s.converse(ctx, g)
		s.locked(func() { g.talk, g.silence = nil, err })
		return false, nil
	})
}

func (s *Session) converse(ctx context.Context, g *guest) error {
	var halves sync.WaitGroup
	defer halves.Wait()
	ctx, end := context.WithCancel(ctx)
	defer end()
	t := &talk{}
	stdin, orders := io.Pipe()
	statuses, stdout := io.Pipe()
	context.AfterFunc(ctx, func() { _, _ = orders.Close(), statuses.Close() }) // they never fail
	halves.Go(func() { s.sendOrders(ctx, t, orders) })
	halves.Go(func() {
		defer end()
		for in := json.NewDecoder(io.LimitReader(statuses, maxTalk)); ; {
			var status testimony.Status
			if in.Decode(&status) != nil {
				return
			}
			s.locked(func() { g.hear(t, status, time.Now()) })
		}
	})
	return s.cluster.Run(ctx, g.name, text.Command(plan.Init, testimony.TalkArgument), stdin, stdout)
}

// sendOrders returns when the talk has ended, which is also the only reason for a write to fail.
func (s *Session) sendOrders(ctx context.Context, t *talk, to io.Writer) {
	for last := time.Now(); wait.For(ctx, tick/2) == nil; {
		var orders []testimony.Order
		s.locked(func() { orders, t.unsent = t.unsent, nil })
		for _, o := range orders {
			_ = json.NewEncoder(to).Encode(o)
		}
		if time.Since(last) > beat {
			_, _ = io.WriteString(to, "\n")
			last = time.Now()
		}
	}
}

// watchEnds spares the session from waiting for guests that will never answer.
func (s *Session) watchEnds(ctx context.Context) {
	_ = wait.Until(ctx, beat, func() (bool, error) { // until the session ends
		ended := s.cluster.Ended(ctx)
		s.locked(func() {
			for _, g := range s.guests {
				g.ended = slices.Contains(ended, g.name)
			}
		})
		return false, nil
	})
}

// ask returns when each guest has obeyed an order, or has ended. A guest may get the order twice.
func (s *Session) ask(ctx context.Context, o testimony.Order) (err error) {
	talks, numbers := map[*guest]*talk{}, map[*guest]int{}
	s.await(ctx, func() bool {
		err = nil
		for _, g := range s.guests {
			if g.obeyed = talks[g] != nil && talks[g].done >= numbers[g]; g.obeyed {
				continue
			}
			if g.talk != nil && g.talk != talks[g] {
				talks[g], numbers[g] = g.talk, g.order(o)
			}
			if !g.ended {
				err = fault.New(fault.Deadline, "the init of %s has not answered within %s%s", g.name, s.Timeout, g.why())
			}
		}
		return err == nil
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}
