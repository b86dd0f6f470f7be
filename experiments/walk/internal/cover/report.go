package cover

import (
	"fmt"
	"io"
	"strings"
)

// Report says how much of the subjects all runs together have reached.
type Report struct {
	Total    Share    `json:"total"`
	Packages []Share  `json:"packages"`
	Missed   []Missed `json:"never_entered"`
}

// Share counts the statements of some code.
type Share struct {
	Name       string `json:"name"`
	Statements int    `json:"statements"`
	Reached    int    `json:"reached"`
	// NeverEntered is the number of those in functions that no run has entered.
	NeverEntered int `json:"in_functions_never_entered"`
}

// Missed is a function that no run has entered.
type Missed struct {
	File       string `json:"file"`
	Name       string `json:"name"`
	Statements int    `json:"statements"`
}

// Read returns the report of the sum in a directory.
func Read(dir string) (*Report, error) {
	sum, err := readSum(dir)
	if err != nil {
		return nil, fmt.Errorf("read the coverage of earlier runs: %w", err)
	}
	r := &Report{Total: Share{Name: "all"}, Missed: []Missed{}}
	for _, subject := range subjects {
		share := Share{Name: subject}
		for _, f := range sum {
			if strings.HasPrefix(f.File, subject+"/") {
				own := f.share()
				share.add(own)
				if own.NeverEntered > 0 {
					r.Missed = append(r.Missed, Missed{f.File, f.Name, own.Statements})
				}
			}
		}
		r.Packages = append(r.Packages, share)
		r.Total.add(share)
	}
	return r, nil
}

func (f function) share() (s Share) {
	entered := false
	for _, b := range f.Blocks {
		if s.Statements += b.NumStmt; b.Count > 0 {
			entered, s.Reached = true, s.Reached+b.NumStmt
		}
	}
	if !entered {
		s.NeverEntered = s.Statements
	}
	return s
}

func (s *Share) add(other Share) {
	s.Statements += other.Statements
	s.Reached += other.Reached
	s.NeverEntered += other.NeverEntered
}

// Print prints the functions that were never entered, and then a table of the packages.
func (r *Report) Print(w io.Writer) {
	fmt.Fprint(w, "Functions that the walk has never entered, with the number of their statements:")
	for i, f := range r.Missed {
		if i == 0 || f.File != r.Missed[i-1].File {
			fmt.Fprintf(w, "\n  %s:", f.File)
		}
		fmt.Fprintf(w, " %s (%d)", f.Name, f.Statements)
	}
	fmt.Fprintf(w, "\n\n%-26s %10s %9s %26s\n", "package", "statements", "reached", "in functions never entered")
	for _, s := range append(r.Packages, r.Total) {
		percent := func(n int) float64 { return 100 * float64(n) / float64(max(s.Statements, 1)) }
		fmt.Fprintf(w, "%-26s %10d %7.1f %% %24.1f %%\n", s.Name, s.Statements, percent(s.Reached), percent(s.NeverEntered))
	}
}
