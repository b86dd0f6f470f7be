package program

import (
	"fmt"
	"testing"
	"time"
)

func TestBackoff_HasDockersDelays(t *testing.T) {
	var b backoff
	var delays []time.Duration
	for range 12 {
		delays = append(delays, b.next(9*time.Second))
	}
	const want = "[100ms 200ms 400ms 800ms 1.6s 3.2s 6.4s 12.8s 25.6s 51.2s 1m0s 1m0s] 100ms"
	if got := fmt.Sprint(delays, b.next(10*time.Second)); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
