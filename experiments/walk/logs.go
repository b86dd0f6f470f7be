package main

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// How many lines a failure shows of the walk's own log, and of each daemon's.
const walkLines, daemonLines = 15, 5

// printLogEnds prints the last lines of the logs in a directory, because CI keeps only what is printed.
func printLogEnds(w io.Writer, dir string) {
	names, _ := fs.Glob(os.DirFS(dir), "*.log") // the pattern is valid
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			text = []byte(err.Error())
		}
		lines, most := slices.Collect(strings.Lines(string(text))), daemonLines
		if name == logName {
			most = walkLines
		}
		lines = slices.DeleteFunc(lines, func(l string) bool { return strings.Contains(l, "[DEBUG]") })
		for _, line := range lines[max(len(lines)-most, 0):] {
			fmt.Fprintf(w, "    %s: %s\n", name, strings.TrimSpace(line))
		}
	}
}
