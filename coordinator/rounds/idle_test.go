package rounds

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestWhileIdle_GivesWayToADrain(t *testing.T) {
	d := &Driver{cfg: Config{KeepAlive: time.Hour}, idle: &idleness{}, turns: make(chan struct{}, 1)}
	begun, ended := make(chan struct{}), make(chan error)
	go func() {
		ended <- d.WhileIdle(t.Context(), func(ctx context.Context) error {
			close(begun)
			<-ctx.Done()
			return ctx.Err()
		})
	}()
	<-begun
	end, err := d.Turn(t.Context()) // the only one
	if cancelled := <-ended; err != nil || !errors.Is(cancelled, ErrNotIdle) {
		t.Fatalf("the drain got %v, and the idle work %v", err, cancelled)
	}
	nothing := func(context.Context) error { return nil }
	if err := d.WhileIdle(t.Context(), nothing); !errors.Is(err, ErrNotIdle) {
		t.Errorf("during the drain: %v, want %v", err, ErrNotIdle)
	}
	end()
	if err := d.WhileIdle(t.Context(), nothing); err != nil {
		t.Errorf("after the drain: %v", err)
	}
}
