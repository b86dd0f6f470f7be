package web

import (
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// rowsPerPage bounds the time to render a table, whatever the size of the site.
const rowsPerPage = 50

// listing is the part of a table that a page shows.
type listing[T any] struct {
	Rows               []T
	First, Last, Total int    // counted from 1
	Previous, Next     string // links; empty: there are no such rows
	Filter             string
}

// paged selects the rows from the number in the form's field key on.
func paged[T any](all []T, form url.Values, key string) listing[T] {
	from, _ := strconv.Atoi(form.Get(key)) // anything else is the beginning
	from = max(min(from, len(all)-1), 0) / rowsPerPage * rowsPerPage
	to := min(from+rowsPerPage, len(all))
	link := func(row int) string {
		if row < 0 || row >= len(all) {
			return ""
		}
		other := maps.Clone(form)
		other.Set(key, strconv.Itoa(row))
		return "?" + other.Encode()
	}
	return listing[T]{
		Rows: all[from:to], First: from + 1, Last: to, Total: len(all),
		Previous: link(from - rowsPerPage), Next: link(to),
	}
}

// filtered is paged for the rows whose text has all words of the form's filter. It reuses the memory of all.
func filtered[T any](all []T, form url.Values, textOf func(T) []string) listing[T] {
	if words := strings.Fields(strings.ToLower(form.Get("filter"))); len(words) > 0 {
		all = slices.DeleteFunc(all, func(row T) bool {
			text := strings.ToLower(strings.Join(textOf(row), " "))
			return slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(text, w) })
		})
	}
	l := paged(all, form, "from")
	l.Filter = form.Get("filter")
	return l
}
