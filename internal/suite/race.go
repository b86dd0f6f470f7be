package main

import (
	"go/ast"
	"slices"
	"time"
)

// later has the groups of packages for which "make test" has no time under the race detector. Those of a group that
// need the detector are one part, which runs their quick tests under it.
var later = []struct {
	name     string
	patterns []string
	estimate time.Duration
}{
	{"race_campaigns", []string{"cmd/internal/campaign/..."}, 3 * time.Minute},
	{"race_commands", []string{"cmd/fermata", "cmd/internal/jobscript"}, 5 * time.Minute},
	{"race_images", []string{"cmd/internal/container", "cmd/internal/container/rootfs"}, 3 * time.Minute},
	{"race_results", []string{"cmd/internal/results", "cmd/internal/share"}, 3 * time.Minute},
	{"race_experiments", []string{"experiments/...", "internal/suite"}, 4 * time.Minute},
}

func (t tree) racingParts() (all []part) {
	for _, group := range later {
		dirs, _ := matching(t.dirs(), group.patterns)
		if dirs = slices.DeleteFunc(dirs, func(dir string) bool { return !t.needsDetector(dir) }); len(dirs) > 0 {
			all = append(all, part{name: group.name, kind: racing, dirs: dirs, estimate: group.estimate})
		}
	}
	return all
}

// racedLater returns the packages that get the race detector in a part.
func (t tree) racedLater() (dirs []string) {
	for _, p := range t.racingParts() {
		dirs = append(dirs, p.dirs...)
	}
	return dirs
}

// needsDetector reports whether the tests of a package must run under the race detector. The code of a package without
// tests counts as that of the packages which use it.
func (t tree) needsDetector(dir string) bool {
	s := t[dir]
	if len(s.tests) == 0 {
		return false
	}
	listed, _ := matching(without([]string{dir}, serial), concurrent)
	return len(listed) > 0 || s.spawns || t.usesUntestedSpawner(slices.Clone(s.codeNeeds.packages))
}

func (t tree) usesUntestedSpawner(dirs []string) bool {
	for i := 0; i < len(dirs); i++ {
		if s := t[dirs[i]]; len(s.tests) == 0 {
			if s.spawns {
				return true
			}
			dirs = append(dirs, without(s.codeNeeds.packages, dirs)...)
		}
	}
	return false
}

// startsGoroutines looks for a go statement, the method Go of a group, and the AfterFunc of a timer or a context.
func startsGoroutines(file *ast.File) bool {
	for node := range ast.Preorder(file) {
		if _, ok := node.(*ast.GoStmt); ok {
			return true
		}
		if call, ok := node.(*ast.CallExpr); ok && (selects(call.Fun, "Go") || selects(call.Fun, "AfterFunc")) {
			return true
		}
	}
	return false
}
