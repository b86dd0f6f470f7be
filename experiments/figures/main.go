// Command figures writes the measured figures in docs/performance.md and README.md from the files
// in experiments/results. Run it from the top of the source tree after you have replaced a result.
//
// It rewrites only the lines between a line <!--NAME--> and the next line <!--end-->. NAME is one
// of the tables in tables.go, "machines" or "headlines".
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// pages are the documents that have figures.
var pages = []string{"README.md", "docs/performance.md"}

func main() {
	if len(os.Args) > 1 {
		fmt.Fprintln(os.Stderr, "usage: figures\nRewrite the figures in", pages, "from", resultsDir)
		os.Exit(2)
	}
	if err := rewrite("."); err != nil {
		fmt.Fprintln(os.Stderr, "figures:", err)
		os.Exit(1)
	}
}

// rewrite brings the pages below root up to date.
func rewrite(root string) error {
	kept, err := readResults(root)
	if err != nil {
		return err
	}
	for _, page := range pages {
		path := filepath.Join(root, page)
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		filled, err := fill(string(text), kept)
		if err != nil {
			return fmt.Errorf("%s: %w", page, err)
		}
		if err := os.WriteFile(path, []byte(filled), 0o644); err != nil {
			return err
		}
	}
	return nil
}

var block = regexp.MustCompile(`(?ms)^<!--([a-z0-9.-]+)-->\n.*?^<!--end-->$`)

// fill returns page with the present content of each block.
func fill(page string, kept results) (string, error) {
	var errs []error
	page = block.ReplaceAllStringFunc(page, func(old string) string {
		name := block.FindStringSubmatch(old)[1]
		text, err := content(name, kept)
		if err != nil {
			errs = append(errs, fmt.Errorf("block %s: %w", name, err))
		}
		return "<!--" + name + "-->\n" + text + "<!--end-->"
	})
	return page, errors.Join(errs...)
}

func content(name string, kept results) (string, error) {
	switch name {
	case "machines":
		return kept.machineList(), nil
	case "headlines":
		return headlines(kept)
	}
	t, known := tables[name]
	if !known {
		return "", errors.New("there is no such table")
	}
	return t.render(kept)
}
