package coordinatortest

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"fermata/protocol/fault"
)

// Call names a call of the Node service.
type Call string

// The calls of the Node service.
const (
	Describe   Call = "Describe"
	Check      Call = "CheckGuests"
	Create     Call = "CreateGuests"
	StepClocks Call = "StepClocks"
	Release    Call = "ReleaseGuests"
	Destroy    Call = "DestroyGuests"
	Prepare    Call = "PrepareRound"
	Cut        Call = "CutRound"
	Persist    Call = "PersistRound"
	Finish     Call = "FinishRound"
	Stay       Call = "StayRound"
)

// Fault replaces the execution of a call. It decides whether the work is done and what is
// answered.
type Fault func(ctx context.Context, work func() error) error

// Refuse returns an error of this class without doing the work.
func Refuse(class fault.Class, text string) Fault {
	return func(context.Context, func() error) error { return fault.New(class, "%s", text) }
}

// LoseAnswer does the work, but breaks the connection before the answer.
func LoseAnswer() Fault {
	return func(_ context.Context, work func() error) error {
		if err := work(); err != nil {
			return err
		}
		return status.Error(codes.Unavailable, "connection reset")
	}
}

// LoseRequest breaks the connection without doing the work.
func LoseRequest() Fault {
	return func(context.Context, func() error) error { return status.Error(codes.Unavailable, "connection reset") }
}

// Hang never answers and does not do the work.
func Hang() Fault {
	return func(ctx context.Context, _ func() error) error {
		<-ctx.Done()
		return ctx.Err()
	}
}

// HangAfter does the work but never answers.
func HangAfter() Fault {
	return func(ctx context.Context, work func() error) error {
		if err := work(); err != nil {
			return err
		}
		<-ctx.Done()
		return ctx.Err()
	}
}

// Park closes arrived, waits until release is closed, and then does the work. It gives up
// when the call ends.
func Park(arrived chan<- struct{}, release <-chan struct{}) Fault {
	return func(ctx context.Context, work func() error) error {
		close(arrived)
		select {
		case <-release:
		case <-ctx.Done():
			return ctx.Err()
		}
		return work()
	}
}

// Inject applies f to the next call of this kind. Several faults are applied in order.
func (a *Agent) Inject(call Call, f Fault) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.faults[call] = append(a.faults[call], f)
}

// Heal removes all faults that have not been applied yet.
func (a *Agent) Heal() {
	a.mu.Lock()
	defer a.mu.Unlock()
	clear(a.faults)
}

// Calls returns the number of calls of this kind that have arrived.
func (a *Agent) Calls(call Call) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	n := 0
	for _, c := range a.calls {
		if c == call {
			n++
		}
	}
	return n
}

// meet executes one call, with the next fault for it, if any.
func (a *Agent) meet(ctx context.Context, call Call, work func() error) error {
	a.mu.Lock()
	a.calls = append(a.calls, call)
	var f Fault
	if waiting := a.faults[call]; len(waiting) > 0 {
		f, a.faults[call] = waiting[0], waiting[1:]
	}
	a.mu.Unlock()
	if f == nil {
		return work()
	}
	return f(ctx, work)
}
