package guestclock

import (
	"context"
	"io"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"fermata/cmd/internal/shell"
	"fermata/cmd/internal/shell/shelltest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestTrueTime_AddsTheLagOfThatMoment(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	// The job waits twice. After the third restart, the clock is stepped.
	lines := "\n1000000000000 1000000000000." + Line(at(1100), at(5100)) + "\n1150000000000 6" +
		Line(at(900), at(5200)) + Line(at(1200), at(9200)) + Line(at(9400), at(9400)) +
		Line(at(9500), at(19500))
	convert := Parse(lines).TrueTime(at(19600))
	for guest, want := range map[int64]int64{
		5: 5, 999: 999, 1050: 1050, 1100: 5100, 1199: 5199, 1250: 9250, 9399: 9400, 9450: 9450, 9590: 19590, 15000: 15000,
	} {
		if got := convert(at(guest)).Round(time.Second).Unix(); got != want {
			t.Errorf("%d becomes %d, want %d", guest, got, want)
		}
	}
	for range 10_000 {
		early := at(900).Add(rand.N(8700 * time.Second))
		if late := early.Add(time.Millisecond); !convert(early).Before(convert(late)) {
			t.Fatalf("%v is no longer before %v", early, late)
		}
	}
}

func TestNote_KeepsItsReadings(t *testing.T) {
	for _, path := range []string{shelltest.Coreutils, shelltest.BusyBox(t)} {
		g := shelltest.Guest{Home: t.TempDir(), Path: path}
		first, err := Note(t.Context(), g, "clock", time.Time{})
		must(t, err)
		const tick = `until touch later; [ "$(stat -c %z later)" != "$(stat -c %z clock.now)" ]; do :; done`
		_, err = shell.Script{Body: tick}.Ask(t.Context(), g)
		must(t, err)
		g.Login = t.TempDir()
		second, err := Note(t.Context(), g, "clock", time.Time{})
		must(t, err)
		if len(second.readings) != 2 || !second.Begun().Equal(first.Begun()) || time.Since(first.Begun()).Abs() > time.Hour {
			t.Errorf("the readings are %v, and then %v", first, second)
		}
	}
}

// watchedGuest notes when it starts its first shell.
type watchedGuest struct {
	shelltest.Guest
	started time.Time
}

func (g *watchedGuest) Run(ctx context.Context, line string, stdin io.Reader, stdout, stderr io.Writer) (int, error) {
	if g.started.IsZero() {
		g.started = time.Now()
	}
	return g.Guest.Run(ctx, line, stdin, stdout, stderr)
}

func TestNote_DoesNotCountTheStartOfTheShell(t *testing.T) {
	g := &watchedGuest{Guest: shelltest.Guest{Home: t.TempDir()}}
	c, err := Note(t.Context(), g, "clock", time.Time{})
	if must(t, err); c.readings[0].host.Before(g.started) {
		t.Errorf("the reading is from %v, and the shell has started at %v", c.readings[0].host, g.started)
	}
}

func TestNote_CountsFromTheRestart(t *testing.T) {
	for name, ago := range map[string]time.Duration{
		"long after the last reading": time.Hour,
		"seemingly before it":         30 * time.Second, // the moment of a restart is an early estimate
	} {
		t.Run(name, func(t *testing.T) {
			g, now := shelltest.Guest{Home: t.TempDir()}, time.Now()
			// In the first attempt, the clock of the guests was an hour ahead. They have waited so long, and run for a minute.
			must(t, os.WriteFile(g.Home+"/clock", []byte(Line(now.Add(-ago), now.Add(-ago-time.Hour))), 0o600))
			c, err := Note(t.Context(), g, "clock", now.Add(-time.Minute))
			must(t, err)
			written := now.Add(-time.Second)
			if got := c.TrueTime(time.Now())(written); got.Sub(written).Abs() > 30*time.Minute {
				t.Errorf("a file from %v gets the time %v", written, got)
			}
		})
	}
}
