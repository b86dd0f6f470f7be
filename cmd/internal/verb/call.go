package verb

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Call connects to the coordinator, runs calls, and closes the connection. do describes the
// operation, such as "stop cluster demo", and begins every error that Call returns.
func (o *Operator) Call(ctx context.Context, do string, calls func(*remote.Conn) error) error {
	target, err := o.Remote.Resolve(o.Env.Getenv)
	if err != nil {
		return fmt.Errorf("%s: %w", do, err)
	}
	conn, err := remote.Dial(ctx, target)
	if err != nil {
		return fmt.Errorf("%s: %w", do, app.Cause(ctx, err))
	}
	err = app.Cause(ctx, calls(conn))
	return errors.Join(Attempt(do, err), conn.Close())
}

// Follow awaits an operation, and shows its progress.
func (o *Operator) Follow(ctx context.Context, operation remote.Operation) (*api.Event, error) {
	display, err := progress.New(ctx, o.Progress, o.Env.Stderr, o.Env.Terminal)
	if err != nil {
		return nil, err
	}
	defer display.Close()
	defer o.Env.RedirectNotices(display)()
	event, err := operation.Await(ctx, func(e *api.Event) {
		if strings.HasPrefix(e.GetText(), api.NothingToBoot) { // must outlast the display
			o.Env.Notice("warning: guest %s: %s", text.Shown(e.GetGuest()), text.Shown(e.GetText()))
			return
		}
		if strings.HasPrefix(e.GetText(), api.GivesUpWork) || strings.HasPrefix(e.GetText(), api.WorkAtRisk) { // likewise
			o.Env.Notice("warning: %s", text.Shown(e.GetText()))
			return
		}
		display.Event(e)
	})
	if err == nil {
		display.Done()
	}
	return event, err
}

// WrongResult returns the error for a result of a kind that does not belong to the call.
func WrongResult(event *api.Event) error {
	kind := strings.TrimPrefix(fmt.Sprintf("%T", event.GetResult()), "*api.Event_")
	return fault.New(fault.Internal, "the coordinator sent a result of the wrong kind, %s", strings.ToLower(kind))
}
