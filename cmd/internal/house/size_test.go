package house

import (
	"go/ast"
	"go/scanner"
	"go/token"
	"os"
	"strings"
	"testing"
)

// mostLines is the largest number of code lines in a package without its tests. Such a package can
// be read in an afternoon.
const mostLines = 4000

func TestPackages_CanBeReadAtOnce(t *testing.T) {
	for _, p := range packages(t) {
		lines := 0
		for _, path := range p.sources() {
			if ast.IsGenerated(parse(t, path)) {
				continue
			}
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			lines += codeLines(text)
		}
		if lines > mostLines {
			t.Errorf("%s has %d lines of code without tests, want at most %d\n\twhy: a package must be small enough to be understood completely\n\tinstead: move one of its subjects to a package of its own; never split by size alone",
				p.ImportPath, lines, mostLines)
		}
	}
}

// codeLines counts the lines of Go source that hold more than comments and space.
func codeLines(source []byte) int {
	file := token.NewFileSet().AddFile("", -1, len(source))
	var s scanner.Scanner
	s.Init(file, source, nil, 0)
	lines := map[int]bool{}
	for {
		pos, tok, text := s.Scan()
		switch tok {
		case token.EOF:
			return len(lines)
		case token.SEMICOLON: // the scanner inserts these at the ends of lines
		default:
			for i := range strings.Count(text, "\n") + 1 {
				lines[file.Line(pos)+i] = true
			}
		}
	}
}

func TestCodeLines(t *testing.T) {
	const source = "// Package p.\npackage p\n\n/* two\nlines */\nconst s = `a\nb` // text\n"
	if got := codeLines([]byte(source)); got != 3 {
		t.Errorf("counted %d lines, want 3", got)
	}
}
