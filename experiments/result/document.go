// Package result defines what all experiments have in common: the format of their
// results as JSON, table and plot, the description of the machine, the statistics of
// samples, and the exit status.
//
// An experiment defines the type of its rows and fills a Document. The exit status does
// not depend on whether the goals are met.
package result

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"time"
)

// Document is the result of an experiment, as printed with -o json. R is the type of a row,
// a struct whose field names include their units.
type Document[R any] struct {
	Experiment string  `json:"experiment"`
	Machine    Machine `json:"machine"`
	Commit     string  `json:"commit"`
	Date       string  `json:"date,omitempty"` // day on which the run began, in UTC, as 2006-01-02
	Rows       []R     `json:"rows"`
	Goals      []Goal  `json:"goals"`

	begun time.Time // zero unless the document is from New
	steal Steal     // at begun
}

// Goal compares a measured value with the value to reach.
type Goal struct {
	Name string  `json:"name"`
	Want string  `json:"want"` // a relation and a number, such as "<= 1"
	Got  float64 `json:"got"`
	Met  bool    `json:"met"`
}

// AtMost returns the goal that got does not exceed limit. NaN never meets a goal.
func AtMost(name string, limit, got float64) Goal {
	return Goal{Name: name, Want: "<= " + number(limit), Got: round(got), Met: got <= limit}
}

// AtLeast returns the goal that got is at least limit.
func AtLeast(name string, limit, got float64) Goal {
	return Goal{Name: name, Want: ">= " + number(limit), Got: round(got), Met: got >= limit}
}

// Encode writes the document as indented JSON, from which Decode restores it.
func (d Document[R]) Encode(w io.Writer) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	if err := enc.Encode(d); err != nil {
		return fmt.Errorf("encode result of %s: %w", d.Experiment, err)
	}
	return nil
}

// Decode reads one document. Unknown fields, an empty document and further data after
// the document are errors.
func Decode[R any](r io.Reader) (Document[R], error) {
	var d Document[R]
	dec := json.NewDecoder(r)
	dec.DisallowUnknownFields()
	if err := dec.Decode(&d); err != nil {
		return d, fmt.Errorf("decode result: %w", err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return d, errors.New("decode result: data follows the document")
	}
	return d, d.Validate()
}

// Validate returns an error that names all missing parts.
func (d Document[R]) Validate() error {
	var errs []error
	for _, part := range []struct {
		name string
		is   bool
	}{
		{"experiment", d.Experiment != ""},
		{"commit", d.Commit != ""},
		{"machine", d.Machine.CPUs > 0 && d.Machine.Kernel != ""},
		{"rows", len(d.Rows) > 0},
	} {
		if !part.is {
			errs = append(errs, fmt.Errorf("result has no %s", part.name))
		}
	}
	for _, g := range d.Goals {
		if g.Name == "" || g.Want == "" {
			errs = append(errs, fmt.Errorf("goal %+v has no name or no wanted value", g))
		}
	}
	return errors.Join(errs...)
}

// round rounds to three decimals, because more digits are noise.
func round(v float64) float64 { return math.Round(v*1000) / 1000 }
