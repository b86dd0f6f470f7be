package rounds

import (
	"context"
	"sync"

	"fermata/protocol/fault"
)

// ErrNotIdle says that a checkpoint or a drain needs the repository.
var ErrNotIdle = fault.New(fault.Busy, "the repository is not idle")

// idleness knows whether checkpoints are being written to the repository.
//
// Concurrency: safe for use by several goroutines.
type idleness struct {
	mu    sync.Mutex
	users int                     // rounds and drains; guarded by mu
	lasts context.Context         // ends with the present idle time; nil if nobody has asked for it; guarded by mu
	end   context.CancelCauseFunc // of lasts; guarded by mu
}

// use ends the idle time until done is called.
func (i *idleness) use() (done func()) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.users++; i.lasts != nil {
		i.end(ErrNotIdle)
		i.lasts = nil
	}
	return func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		i.users--
	}
}

// now returns a context that ends with the present idle time, or nil if there is none.
func (i *idleness) now() context.Context {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.users == 0 && i.lasts == nil {
		i.lasts, i.end = context.WithCancelCause(context.Background())
	}
	return i.lasts
}

// WhileIdle lets one node write to the repository while no round and no drain does. It counts among Config.Writers.
//
// On error: ErrNotIdle if the work was not begun or was cancelled for that reason.
func (d *Driver) WhileIdle(ctx context.Context, work func(context.Context) error) error {
	idle := d.idle.now()
	if idle == nil {
		return ErrNotIdle
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(idle, cancel)()
	end, err := d.takeTurn(ctx, func(context.Context) error { return nil })
	if err == nil {
		defer end()
		err = work(ctx)
	}
	if err != nil && idle.Err() != nil {
		return ErrNotIdle
	}
	return err
}
