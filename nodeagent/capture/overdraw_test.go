package capture

import (
	"testing"

	"fermata/protocol/wait/waittest"
)

func TestOverdraw_LetsWritesPassWithoutASweepUntilItsEnd(t *testing.T) {
	m := filledMemory(t)
	m.budget = NewBudget(0)
	check(t, m.Arm(t.Context(), true))
	c, err := m.Snapshot(longPatience, nil)
	check(t, err)
	write := func(page int) <-chan struct{} {
		written := make(chan struct{})
		go func() {
			defer close(written)
			m.fill(page, 1, 3)
		}()
		return written
	}
	early := write(0)
	waittest.Until(t, longPatience, "the first writer to wait", c.Urgent)
	end := c.Overdraw()
	<-early
	if waited := c.Stats().LongestWait; waited >= longPatience {
		t.Fatalf("the writer has waited for %s", waited)
	}
	end()
	late := write(maxUnits)
	waittest.Until(t, longPatience, "the second writer to wait", c.Urgent)
	check(t, c.Close())
	<-late
}
