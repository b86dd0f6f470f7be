package history

import (
	"context"

	"fermata/protocol/api"
)

// Observer learns of all operations and entries. Its methods must not block, change their arguments or call the
// History.
type Observer interface {
	// Begin returns the context in which an operation runs. When end is called, op says how it has ended.
	Begin(ctx context.Context, op *api.Operation) (_ context.Context, end func(Result, error))
	// Recorded gets each entry.
	Recorded(e *api.HistoryEntry)
}

// nobody is the default Observer.
type nobody struct{}

func (nobody) Begin(ctx context.Context, _ *api.Operation) (context.Context, func(Result, error)) {
	return ctx, func(Result, error) {}
}

func (nobody) Recorded(*api.HistoryEntry) {}
