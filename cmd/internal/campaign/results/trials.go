package results

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/fault"
)

// recover finds the end of the trials, and removes a line that a dying process has left unfinished.
func (d *Dir) recover() error {
	info, err := d.file.Stat()
	if err != nil {
		return err
	}
	d.lastTrial = d.State.lastAmended()
	d.size, err = d.read(info.Size(), func(t outcome.Trial) bool {
		d.lastTrial, d.lastPlan = max(d.lastTrial, t.Number), max(d.lastPlan, t.Plan)
		return true
	})
	if err != nil || d.size == info.Size() {
		return err
	}
	return d.file.Truncate(d.size)
}

// read passes on the trials in the first size bytes. It returns the size of the whole lines that it has read.
func (d *Dir) read(size int64, yield func(outcome.Trial) bool) (whole int64, err error) {
	r := bufio.NewReader(io.NewSectionReader(d.file, 0, size))
	for n := 1; ; n++ {
		line, err := r.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return whole, nil
		}
		if err != nil {
			return whole, err
		}
		var t outcome.Trial
		if err := json.Unmarshal(line, &t); err != nil || t.Number < 1 || t.Plan < 1 {
			return whole, fault.WithHint(fault.New(fault.Corrupt, "%s:%d is not a trial", d.file.Name(), n),
				"remove that line")
		}
		t, counts := d.State.amend(t)
		if whole += int64(len(line)); counts && !yield(t) {
			return whole, nil
		}
	}
}

// Trials reads the trials from the file, each time that it is ranged over.
func (d *Dir) Trials() iter.Seq2[outcome.Trial, error] {
	return func(yield func(outcome.Trial, error) bool) {
		d.mu.Lock()
		size := d.size
		d.mu.Unlock()
		if _, err := d.read(size, func(t outcome.Trial) bool { return yield(t, nil) }); err != nil {
			yield(outcome.Trial{}, err)
		}
	}
}

// Find returns the trial with a number. 0 stands for the first one that has failed.
func (d *Dir) Find(number int) (outcome.Trial, error) {
	for t, err := range d.Trials() {
		if err != nil || t.Number == number || number == 0 && t.Verdict == outcome.Fail {
			return t, err
		}
	}
	if number == 0 {
		return outcome.Trial{}, fault.New(fault.NotFound, "no trial in %s has failed", d.Path)
	}
	return outcome.Trial{}, fault.New(fault.NotFound, "%s has no trial %d", d.Path, number)
}

// Last returns the highest numbers of trials and plans so far.
func (d *Dir) Last() (trial, plan int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lastTrial, d.lastPlan
}

// Reserve returns the number of a new trial.
func (d *Dir) Reserve() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lastTrial++
	return d.lastTrial
}

// Append stores a trial. It waits for the disk only if the trial has failed: others can be done again.
func (d *Dir) Append(t outcome.Trial) error {
	line, err := json.Marshal(t)
	if err != nil {
		return fmt.Errorf("encode trial %d: %w", t.Number, err)
	}
	d.mu.Lock()
	n, err := d.file.WriteAt(append(line, '\n'), d.size)
	if err == nil {
		d.size, d.lastPlan = d.size+int64(n), max(d.lastPlan, t.Plan)
	}
	d.mu.Unlock()
	if err != nil || t.Verdict != outcome.Fail {
		return err
	}
	return d.file.Sync()
}
