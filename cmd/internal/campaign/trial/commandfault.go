package trial

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/text"
)

func (s *strike) isCommand() bool { return s.Fault.GetKind() == scenario.CommandKind }

// command begins a fault that is a command. Each place where it ends with status 0 is a hit. It is undone wherever it
// may have run.
func (v *visit) command(ctx context.Context, s *strike) {
	step, places := s.Command.Begin(), placesOf(s)
	ctx, cancel := context.WithTimeout(ctx, step.Timeout)
	defer cancel()
	s.report.GuestHits = map[string]uint64{}
	undo, undone := s.Command.Undo()
	if undo.Host != "" {
		if err := v.guard(undo); err != nil {
			s.fail(fmt.Errorf(`prepare "undo": %w`, err))
			return
		}
	}
	for i, r := range each(places, func(place string) result { return v.attempt(ctx, step, place) }) {
		if undone && (r.ran || r.output != "") {
			s.undo = append(s.undo, places[i])
		}
		if r.halted && errors.Is(context.Cause(ctx), errLoadEnded) {
			r.reason = errLoadEnded.Error()
		}
		if !r.passed() {
			s.fail(errors.New(inPlace(places[i], r)))
		} else if s.report.Hits++; places[i] != "" {
			s.report.GuestHits[places[i]] = 1
		}
	}
	s.begun, s.report.Injected = time.Now(), true
	s.facts.Hits, s.facts.GuestHits = s.report.Hits, s.report.GuestHits
}

// guard starts a process that does a step on the host if this one dies during the visit, because no rewind reaches the
// host. It learns that from the end of its input.
func (v *visit) guard(undo scenario.Step) error {
	cmd := v.shell(v.life, "trap '' HUP; read -r _ || eval "+text.Command(v.script(undo.Host)))
	if _, err := cmd.StdinPipe(); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	v.ended.Go(func() { _ = cmd.Wait() }) // the end of the visit kills it
	return nil
}

// undoCommand undoes a command where that has not succeeded yet.
func (v *visit) undoCommand(ctx context.Context, s *strike) (err error) {
	step, _ := s.Command.Undo()
	ctx, cancel := context.WithTimeout(ctx, step.Timeout)
	defer cancel()
	places := s.undo
	s.undo = nil
	for i, r := range each(places, func(place string) result { return v.attempt(ctx, step, place) }) {
		if !r.passed() {
			s.undo = append(s.undo, places[i])
			err = errors.Join(err, errors.New(verdict.Describe(`"undo" of`, s.report.Text, "", inPlace(places[i], r))))
		}
	}
	return err
}

func inPlace(place string, r result) string {
	if place != "" {
		place = "in " + place + ": "
	}
	return place + verdict.WithLastLine(r.reason, r.output)
}
