package tier

import (
	"slices"
	"testing"
	"time"
)

func TestBrake_BacksOffToTheScheduleAndRecovers(t *testing.T) {
	const every = 10 * time.Minute
	var b Brake
	var waits []float64
	now := time.Unix(1e9, 0)
	for range 8 {
		waits, now = append(waits, b.Left(now).Seconds()), now.Add(b.Left(now))
		b = b.Applied(now, every)
	}
	if want := []float64{0, 30, 60, 120, 240, 480, 600, 600}; !slices.Equal(waits, want) {
		t.Errorf("waits of %v s, want %v", waits, want)
	}
	if b = b.Applied(now.Add(2*every), every); b.Pause != 30*time.Second {
		t.Errorf("%+v after a calm time, want the first pause", b)
	}
}
