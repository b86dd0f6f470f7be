package render

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"fermata/protocol/text"
)

// Rows is a table with a head and lines of cells.
type Rows struct {
	head  []string
	lines [][]string
}

// NewRows starts a table with the column names in head.
func NewRows(head ...string) *Rows { return &Rows{head: head} }

// Add appends a line. An empty cell becomes a dash, so that scripts can select columns by
// their number.
func (r *Rows) Add(cells ...any) {
	line := make([]string, len(cells))
	for i, c := range cells {
		line[i] = Clean(fmt.Sprint(c))
		if line[i] == "" {
			line[i] = "-"
		}
	}
	r.lines = append(r.lines, line)
}

// Write writes the table.
func (r *Rows) Write(w io.Writer) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, line := range append([][]string{r.head}, r.lines...) {
		// Do not end the last cell with a tab, or tabwriter would pad it.
		if _, err := fmt.Fprintln(tw, strings.Join(line, "\t")); err != nil {
			return err
		}
	}
	return tw.Flush()
}

// Fields is a list of names and values, one per line.
type Fields struct {
	lines [][2]string
}

// Add appends a line, unless value is empty.
func (f *Fields) Add(name string, value any) {
	if v := Clean(fmt.Sprint(value)); v != "" {
		f.lines = append(f.lines, [2]string{name, v})
	}
}

// Write writes the list.
func (f *Fields) Write(w io.Writer) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, l := range f.lines {
		if _, err := fmt.Fprintf(tw, "%s:\t%s\n", l[0], l[1]); err != nil {
			return err
		}
	}
	return tw.Flush()
}

// Clean makes text safe for a table cell on a terminal. It replaces characters that cannot be
// shown, such as control characters, by spaces. Labels from earlier versions may contain them.
func Clean(s string) string {
	return strings.TrimSpace(strings.Map(func(r rune) rune {
		if !text.Printable(r) {
			return ' '
		}
		return r
	}, s))
}

// Bytes formats a size for people, such as 1.5 GiB.
func Bytes[T int64 | uint64](n T) string { return text.Bytes(n) }

// Millis formats a duration in milliseconds for people, with about three significant digits.
func Millis(ms float64) string {
	switch {
	case ms == 0:
		return "0"
	case ms < 10:
		return strconv.FormatFloat(ms, 'f', 2, 64)
	case ms < 1000:
		return strconv.FormatFloat(ms, 'f', 1, 64)
	default:
		return strconv.FormatFloat(ms, 'f', 0, 64)
	}
}

// Time formats an instant for people, in UTC and to the second. It returns an empty string for
// the zero time.
func Time(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02 15:04:05Z")
}
