package house

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/protocol/failpoint"
)

// TestFailpoints checks that the coordinator or node agent uses each of its points. A test with an
// unused point would prove nothing.
func TestFailpoints(t *testing.T) {
	constants := map[string]failpoint.Point{}
	source, err := os.ReadFile("../../../protocol/failpoint/point.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`(?m)^\s(\w+)\s+Point = "([^"]+)"`).FindAllStringSubmatch(string(source), -1) {
		constants[m[1]] = failpoint.Point(m[2])
	}
	uses := map[string]string{}
	for _, dir := range []string{"coordinator", "nodeagent"} {
		uses[dir] = sourceBelow(t, filepath.Join("../../..", dir))
	}
	if len(constants) != len(failpoint.Points()) {
		t.Errorf("point.go has %d constants, but Points returns %d points", len(constants), len(failpoint.Points()))
	}
	for name, p := range constants {
		dir, _, _ := strings.Cut(string(p), "/")
		if !strings.Contains(uses[dir], "failpoint."+name) {
			t.Errorf("%s: no code in %s uses failpoint.%s", p, dir, name)
		}
	}
}

// sourceBelow returns all Go code below dir, without tests.
func sourceBelow(t *testing.T, dir string) string {
	t.Helper()
	var all strings.Builder
	err := filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err != nil || e.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		all.Write(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all.String()
}
