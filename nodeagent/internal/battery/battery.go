// Package battery keeps the real-time clock of a guest going while the guest has no power. QEMU stops that clock with
// the guest, as checkpoints need it.
package battery

import (
	"context"
	"fmt"
	"time"

	"fermata/nodeagent/fencer"
)

// Clock is a reading of a guest's real-time clock. The zero Clock stands for none.
type Clock struct {
	Unix int64         `json:"unix"`
	At   time.Duration `json:"at_ns"` // by fencer.Now
}

// Read returns the Clock that shows t now.
func Read(t time.Time) Clock { return Clock{Unix: t.Unix(), At: fencer.Now()} }

// The ports and registers of the MC146818, as in its data sheet and include/hw/rtc/mc146818rtc_regs.h of QEMU.
const (
	indexPort, dataPort = 0x70, 0x71

	second, minute, hour, weekday, day, month, year, control, century = 0, 2, 4, 6, 7, 8, 9, 0x0b, 0x32

	// The values of control. Both mean decimal digits and 24 hours, as after power-on.
	counting, held = 0x02, 0x82
)

// CatchUp sets the clock to the time that it would show if it had run on. send passes a command to QEMU's monitor,
// which has no other way to set the clock than through its ports. CatchUp is idempotent.
//
// Preconditions: the guest does not run.
func (c Clock) CatchUp(ctx context.Context, send func(ctx context.Context, name string, arguments any) error) error {
	if c == (Clock{}) {
		return nil
	}
	t := time.Unix(c.Unix, 0).Add(max(fencer.Now()-c.At, 0)).Round(time.Second).UTC()
	digits := func(n int) int { return n/10%10<<4 | n%10 }
	for _, write := range [][2]int{
		{control, held}, {second, digits(t.Second())}, {minute, digits(t.Minute())}, {hour, digits(t.Hour())},
		{weekday, int(t.Weekday()) + 1}, {day, digits(t.Day())}, {month, digits(int(t.Month()))},
		{year, digits(t.Year())}, {century, digits(t.Year() / 100)}, {control, counting},
	} {
		for i, port := range []int{indexPort, dataPort} {
			line := map[string]string{"command-line": fmt.Sprintf("o /b %#x %#x", port, write[i])}
			if err := send(ctx, "human-monitor-command", line); err != nil {
				return fmt.Errorf("set the real-time clock: %w", err)
			}
		}
	}
	return nil
}
