package sentry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"fermata/nodeagent/fencer"
	"fermata/nodeagent/internal/helperproc"
	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qmp"
)

// Verb is the first argument with which this binary runs Main.
const Verb = "sentry"

const (
	// attemptBudget bounds one attempt to undo a fault. The monitor serves one caller at a time.
	attemptBudget = time.Minute
	// againEvery is the pause between two attempts, and lastBudget bounds all of them.
	againEvery = time.Second
	lastBudget = time.Hour
	// settle is the pause before refused commands are repeated. Some, such as block-export-del, take effect only after
	// their answer, and later ones depend on them.
	settle = 100 * time.Millisecond
)

// Main is the main function of the process that Start starts.
func Main(ctx context.Context, title string) error {
	helperproc.Begin(Verb)
	if err := guard(ctx, readOrders(os.Stdin), os.Stdout); err != nil {
		return fmt.Errorf("undo %s: %w", title, err)
	}
	return nil
}

// readOrders returns the orders on r. The channel is closed when the agent has gone, perhaps in the middle of an order.
// The goroutine that reads them ends with the process.
func readOrders(r io.Reader) <-chan Order {
	orders := make(chan Order)
	go func() {
		defer close(orders)
		for decoder := json.NewDecoder(r); ; {
			var o Order
			if decoder.Decode(&o) != nil {
				return
			}
			orders <- o
		}
	}()
	return orders
}

// guard carries out the latest order when it is due. It writes one byte to ready when it is at work.
func guard(ctx context.Context, orders <-chan Order, ready io.Writer) error {
	o, ordered := <-orders
	if !ordered {
		return nil
	}
	qemu, err := o.QEMU.Open()
	if errors.Is(err, vmm.ErrGone) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = qemu.Release() }() // we have only watched it
	var helpers sync.WaitGroup
	defer helpers.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	helpers.Go(func() {
		select {
		case <-qemu.Exited():
			cancel(vmm.ErrGone)
		case <-ctx.Done():
		}
	})
	if first := o; first.Speed > 0 {
		helpers.Go(func() { slow(ctx, qemu, first) })
	}
	_, _ = ready.Write([]byte{'\n'}) // the agent may have gone

	if o, err = awaitDeadline(ctx, o, orders); err == nil {
		err = keepUndoing(ctx, o)
	}
	if errors.Is(context.Cause(ctx), vmm.ErrGone) {
		return nil
	}
	return err
}

// awaitDeadline returns the latest order when the agent cannot be expected to undo the fault.
func awaitDeadline(ctx context.Context, o Order, orders <-chan Order) (Order, error) {
	for {
		left := max(o.Deadline-fencer.Now(), 0)
		if orders != nil {
			left += Grace
		}
		select {
		case next, lives := <-orders:
			if lives {
				o = next
			} else {
				orders = nil
			}
		case <-time.After(left):
			return o, nil
		case <-ctx.Done():
			return o, context.Cause(ctx)
		}
	}
}

func keepUndoing(ctx context.Context, o Order) error {
	if len(o.Undo.Commands) > 0 || o.Undo.Resume {
		ctx, cancel := context.WithTimeout(ctx, lastBudget)
		defer cancel()
		var last error
		err := wait.Until(ctx, againEvery, func() (bool, error) {
			last = undo(ctx, o)
			return last == nil, nil
		})
		if err != nil {
			return errors.Join(last, err)
		}
	}
	return o.Undo.RemoveFiles()
}

func undo(ctx context.Context, o Order) error {
	ctx, cancel := context.WithTimeout(ctx, attemptBudget)
	defer cancel()
	monitor, err := qmp.Dial(ctx, o.Socket)
	if err != nil {
		return err
	}
	defer func() { _ = monitor.Close() }() // all commands have been answered, or will be repeated
	execute := func(ctx context.Context, name string, arguments any) error {
		return monitor.Execute(ctx, name, arguments, nil)
	}
	refused, err := o.Undo.Send(ctx, execute)
	if err == nil && refused {
		if err = wait.For(ctx, settle); err == nil {
			_, err = o.Undo.Send(ctx, execute)
		}
	}
	if err != nil || !o.Undo.Resume {
		return err
	}
	var now qmp.RunState
	if err = monitor.Execute(ctx, "query-status", nil, &now); err == nil && !now.Running {
		err = o.Undo.Battery.CatchUp(ctx, execute)
	}
	if err != nil && !IsRefusal(err) {
		return err
	}
	if err := monitor.Cont(ctx); !IsRefusal(err) { // a guest that has failed meanwhile cannot be resumed
		return err
	}
	return nil
}
