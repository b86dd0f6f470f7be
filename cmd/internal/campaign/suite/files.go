package suite

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// maxEntries bounds the search in a project, which may be somebody's home.
const maxEntries = 50_000

// find returns the wanted files below a project's directory, the nearest first. It leaves out what is hidden, installed
// libraries, and the results of campaigns.
func find(project string, wanted func(name string) bool) (paths []string) {
	foreign := func(e fs.DirEntry) bool {
		return slices.Contains([]string{"trials.jsonl", "pyvenv.cfg", "conda-meta"}, e.Name())
	}
	for dirs, seen := []string{project}, 0; len(dirs) > 0 && seen < maxEntries; dirs = dirs[1:] {
		entries, _ := os.ReadDir(dirs[0]) // the tests cannot read it either
		if dirs[0] != project && slices.ContainsFunc(entries, foreign) {
			continue
		}
		seen += len(entries)
		for _, e := range entries {
			switch name := e.Name(); {
			case name[0] == '.' || name == "node_modules" || name == "__pycache__":
			case e.IsDir():
				dirs = append(dirs, filepath.Join(dirs[0], name))
			case wanted(name):
				paths = append(paths, filepath.Join(dirs[0], name))
			}
		}
	}
	return paths
}

var (
	sourceEndings = strings.Fields(".py .go .rs .js .mjs .ts .java .kt .scala .clj .rb .php .pl .lua .ex .exs .erl " +
		".c .cc .cpp .h .cs .sh .bats .feature .robot .sql .toml .ini .cfg .tsx .jsx .cjs .mod .gradle .kts")
	// outputs are the directories in which a run of tests may generate sources.
	outputs = strings.Fields("build target dist out obj coverage htmlcov")
)

// Sources returns the files of a project that may be tests, or code that tests use.
func Sources(project string) []string {
	all := find(project, func(name string) bool {
		return slices.Contains(sourceEndings, filepath.Ext(name)) ||
			slices.Contains([]string{"pom.xml", "package.json", "Makefile"}, name)
	})
	return slices.DeleteFunc(all, func(path string) bool {
		return slices.ContainsFunc(strings.Split(strings.TrimPrefix(path, project), "/"), func(dir string) bool {
			return slices.Contains(outputs, dir)
		})
	})
}
