package main

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"fermata/experiments/result"
)

// table shows one result. Rows with equal values in the fields of by share a line.
type table struct {
	result  string // name of its file
	command string // that measures it, after "go run ./experiments/"
	under   string // a program that runs the command; optional
	where   string // selects the rows; see row.matches
	by      []string
	named   []line // in place of by
	columns []column
}

// line is a line of a table with a title of its own.
type line struct{ title, where string }

type column struct {
	title string
	cell  cell
}

// cell computes a figure from the rows of one line. It returns "" if they have none.
type cell func(rows []row) string

// render returns the table in Markdown, after its command and its machine. A column without any
// figure is an error, because the experiment has probably renamed a field. So is a named line
// without rows. data leads from the page to the results.
func (t table) render(kept results, data string) (string, error) {
	command := "`" + strings.TrimSpace(t.under+" go run ./experiments/"+t.command) + "`"
	d, measured := kept[t.result]
	if !measured {
		return "", nil
	}
	lines := t.lines(d.Rows)
	cells := make([][]string, 1+len(lines))
	for i, l := range t.named {
		if len(lines[i]) == 0 {
			return "", fmt.Errorf("%s.json has nothing for the line %q", t.result, l.title)
		}
		cells[0], cells[1+i] = []string{""}, []string{l.title}
	}
	for _, c := range t.columns {
		cells[0] = append(cells[0], c.title)
		empty := true
		for i, rows := range lines {
			text := c.cell(rows)
			empty = empty && text == ""
			cells[1+i] = append(cells[1+i], text)
		}
		if empty {
			return "", fmt.Errorf("%s.json has nothing for the column %q", t.result, c.title)
		}
	}
	var out strings.Builder
	fmt.Fprintf(&out, "%s\n([data](%s%s.json), %s)\n\n", command, data, t.result, kept.conditions(d.Machine))
	for i, line := range cells {
		fmt.Fprintf(&out, "| %s |\n", strings.Join(line, " | "))
		if i == 0 {
			fmt.Fprintf(&out, "|%s\n", strings.Repeat("---|", len(line)))
		}
	}
	return out.String() + "\n", nil
}

// lines groups the selected rows, in the order of their first appearance.
func (t table) lines(rows []row) (lines [][]row) {
	rows = where(rows, t.where)
	if t.named != nil {
		for _, l := range t.named {
			lines = append(lines, where(rows, l.where))
		}
		return lines
	}
	for _, r := range rows {
		i := slices.IndexFunc(lines, func(line []row) bool {
			return !slices.ContainsFunc(t.by, func(path string) bool { return line[0].text(path) != r.text(path) })
		})
		if i < 0 {
			i, lines = len(lines), append(lines, nil)
		}
		lines[i] = append(lines[i], r)
	}
	return lines
}

// only restricts a cell to the rows that meet a condition.
func only(condition string, c cell) cell {
	return func(rows []row) string { return c(where(rows, condition)) }
}

// label shows a field of the first row as it is.
func label(path string) cell {
	return func(rows []row) string {
		if len(rows) == 0 {
			return ""
		}
		return rows[0].text(path)
	}
}

func count(rows []row) string { return strconv.Itoa(len(rows)) }

// statistic formats all values that the rows have in some fields.
func statistic(format func(result.Sample) string, paths ...string) cell {
	return func(rows []row) string {
		var all result.Sample
		for _, r := range rows {
			for _, path := range paths {
				all = append(all, r.values(path)...)
			}
		}
		if len(all) == 0 {
			return ""
		}
		return format(all)
	}
}

func median(path string) cell { return medianIn(1, path) }

// medianIn shows the median in a larger unit.
func medianIn(unit float64, path string) cell {
	return statistic(func(s result.Sample) string { return number(s.Median() / unit) }, path)
}

// spread shows the median and the quartiles.
func spread(path string) cell {
	return statistic(func(s result.Sample) string {
		return fmt.Sprintf("%s (%s–%s)", number(s.Median()), number(s.Quantile(0.25)), number(s.Quantile(0.75)))
	}, path)
}

// samples shows the number of values.
func samples(path string) cell {
	return statistic(func(s result.Sample) string { return strconv.Itoa(len(s)) }, path)
}

// ratio shows the quotient of two medians in the first row.
func ratio(of, to string) cell {
	return func(rows []row) string {
		if len(rows) == 0 {
			return ""
		}
		return number(rows[0].values(of).Median() / rows[0].values(to).Median())
	}
}

func largest(path string) cell {
	return statistic(func(s result.Sample) string { return number(slices.Max(s)) }, path)
}

func sum(paths ...string) cell {
	return statistic(func(s result.Sample) string {
		var total float64
		for _, v := range s {
			total += v
		}
		return number(total)
	}, paths...)
}

// number formats v with at least two significant digits, and with separators of thousands.
func number(v float64) string {
	switch {
	case v < 0:
		return "-" + number(-v)
	case v == math.Trunc(v) || v >= 9.95:
		digits := strconv.FormatFloat(v, 'f', 0, 64)
		for i := len(digits) - 3; i > 0; i -= 3 {
			digits = digits[:i] + "," + digits[i:]
		}
		return digits
	case v >= 1.995:
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	return strconv.FormatFloat(v, 'f', 2, 64)
}
