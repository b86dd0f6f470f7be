package trial

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
)

// watch waits for the first new line that matches a pattern.
type watch struct {
	pattern *regexp.Regexp
	guests  []string
	found   chan sighting // has room for one
	from    []typing      // where the logs ended before it began, for the watch of a fault
}

type sighting struct {
	guest, line string
	at          time.Time
}

// addWatch returns the function that removes the watch.
func (v *visit) addWatch(w *watch) (remove func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.watches = append(v.watches, w)
	return func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.watches = slices.DeleteFunc(v.watches, func(other *watch) bool { return other == w })
	}
}

// show passes a line to the watches. It always wants more.
func (v *visit) show(guest, line string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.watches = slices.DeleteFunc(v.watches, func(w *watch) bool {
		matches := slices.Contains(w.guests, guest) && w.pattern.MatchString(line)
		if matches {
			w.found <- sighting{guest, line, time.Now()}
		}
		return matches
	})
	return true
}

// arm attaches to the consoles in which a fault waits for its pattern.
func (v *visit) arm(ctx context.Context, s *strike) {
	if s.When == nil || s.facts.Problem != "" {
		return
	}
	guests, err := s.On.Resolve(v.Guests, s.Fault.GetSeed(), v.lookup(ctx, ""))
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, callTime)
		defer cancel()
		err = errors.Join(each(guests, func(g string) error { return v.attach(ctx, g, "") })...)
	}
	if s.fail(err); err == nil {
		s.watch = &watch{pattern: s.When, guests: guests, found: make(chan sighting, 1)}
	}
}

// markLogs notes where the logs of a watch end. It leaves out one that cannot be read.
func (v *visit) markLogs(ctx context.Context, w *watch) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	w.from = slices.Concat(each(w.guests, func(guest string) []typing {
		c := v.consoleOf(guest)
		end, err := v.endOfLog(ctx, guest)
		if err != nil {
			return nil
		}
		return []typing{{guest, end, len(c.keys.typed())}}
	})...)
}

// await returns the line with the pattern of a fault. The fault fails if none has been printed by the end of window.
func (v *visit) await(ctx, window context.Context, s *strike) (seen sighting, found bool) {
	if seen, found = s.watch.until(window); !found && v.logsShow(ctx, s.watch) {
		transit, cancel := context.WithTimeout(ctx, promptly)
		defer cancel()
		seen, found = s.watch.until(transit)
	}
	if !found {
		s.fail(errors.New(`no console has shown its pattern while the load ran or "duration" lasted` + v.whyUnseen()))
		return seen, false
	}
	v.note(seen.at, outcome.Event{Kind: outcome.ConsoleEvent, Guest: seen.guest, Text: oneLine(seen.line)})
	return seen, true
}

// until returns the line that the watch has found, or finds before ctx ends.
func (w *watch) until(ctx context.Context) (seen sighting, found bool) {
	select {
	case seen = <-w.found:
		return seen, true
	case <-ctx.Done():
		if len(w.found) == 0 {
			return seen, false
		}
		return <-w.found, true
	}
}

// logsShow reports whether a guest has printed the pattern of a watch since markLogs. A load can end with that line
// before the attached console has passed it on. The log cannot replace the watch, because it has no times.
func (v *visit) logsShow(ctx context.Context, w *watch) bool {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	return slices.Contains(each(w.from, func(at typing) outcome.Verdict {
		return v.scan(ctx, scenario.Step{Forbid: w.pattern}, at, nil).verdict
	}), outcome.Fail)
}

func (s Stage) whyUnseen() string {
	if slices.ContainsFunc(s.File.Load, func(l scenario.Step) bool { return l.Run != "" }) {
		return `; "when" sees the output of "run" only if that goes to /dev/console`
	}
	return ""
}
