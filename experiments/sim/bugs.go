package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// bug is a deliberate defect. The product does not contain it: the simulator is built once more from
// changed copies of the source files, in which an environment variable selects one bug.
type bug struct {
	name  string
	want  string // invariants that may be violated first, separated by |
	edits []edit
}

// edit changes a source file. The text old must occur exactly once in it. In the replacement, $old stands
// for that text, and $broken is true if the bug is selected.
type edit struct{ file, old, replacement string }

const bugVariable = "FERMATA_SIM_BUG"

// selector is added to each package that has bugs. %s is the name of the package.
const selector = "package %s\n\nimport \"os\"\n\nvar selectedBug = os.Getenv(\"" + bugVariable + "\")\n"

// buildWithBugs builds the simulator with all bugs in dir, and returns the path of the program.
func buildWithBugs(ctx context.Context, dir string) (string, error) {
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		return "", fmt.Errorf("find the source code: %w", err)
	}
	files, err := mutate(strings.TrimSpace(string(root)))
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for path, source := range files {
		replace[path] = filepath.Join(dir, strconv.Itoa(len(replace))+".go")
		if err := os.WriteFile(replace[path], []byte(source), 0o600); err != nil {
			return "", err
		}
	}
	overlay, program := filepath.Join(dir, "overlay.json"), filepath.Join(dir, name)
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err == nil {
		err = os.WriteFile(overlay, text, 0o600)
	}
	if err != nil {
		return "", err
	}
	if out, err := exec.CommandContext(ctx, "go", "build", "-overlay", overlay, "-o", program, "fermata/experiments/sim").CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the simulator with bugs: %w\n%s", err, out)
	}
	return program, nil
}

// mutate applies the edits of all bugs. It returns the changed and new files by their paths.
func mutate(root string) (map[string]string, error) {
	files := map[string]string{}
	for _, b := range slices.Concat(roundBugs, supervisionBugs, tierBugs) {
		for _, e := range b.edits {
			path := filepath.Join(root, e.file)
			if files[path] == "" {
				source, err := os.ReadFile(path)
				if err != nil {
					return nil, err
				}
				dir := filepath.Dir(path)
				files[path], files[filepath.Join(dir, "selected_bug.go")] = string(source), fmt.Sprintf(selector, filepath.Base(dir))
			}
			if n := strings.Count(files[path], e.old); n != 1 {
				return nil, fmt.Errorf("%s contains %q %d times, want once; adapt the bug %q to the code", e.file, e.old, n, b.name)
			}
			expand := strings.NewReplacer("$old", e.old, "$broken", fmt.Sprintf("(selectedBug == %q)", b.name))
			files[path] = strings.Replace(files[path], e.old, expand.Replace(e.replacement), 1)
		}
	}
	return files, nil
}

// violation matches the error of a run.
var violation = regexp.MustCompile(`seed (\d+), time \S+ ([A-Z]\d+):`)

// shortcuts has a seed for each bug that only few seeds show. If a change of the simulation spoils such a
// seed, the bug is searched like any other, and the result names a new one.
var shortcuts = map[string]int{
	"treat a refused commit as an abort after an earlier request was lost": 336,
	"trust the counts after a cut that has given frames up":                167,
	"assume that all clocks run at the same speed":                         450,
	"count a lease from the arrival of the answer":                         199,
	"forget the policy of a replaced incarnation":                          3316,
	"overlook a registration that is on its way":                           4613,
	"never restart from a drain that newer rounds have overtaken":          324,
}

// hunt runs the seeds of a world in the program of buildWithBugs, until one shows the bug. It returns
// that seed and the invariant, or 0 if there is none. With -quick, it tries the bug's shortcut first.
func (b bug) hunt(ctx context.Context, program string, w world, o options) (seed int, invariant string, err error) {
	if shortcut := shortcuts[b.name]; o.quick && shortcut > 0 {
		seed, invariant, err = b.try(ctx, program, w, "-seed", shortcut)
		if seed > 0 || err != nil {
			return seed, invariant, err
		}
	}
	return b.try(ctx, program, w, "-seeds", max(o.seeds, defaultSeeds))
}

// try is hunt for the seeds that a flag of the program selects with the value n.
func (b bug) try(ctx context.Context, program string, w world, flag string, n int) (seed int, invariant string, err error) {
	cmd := exec.CommandContext(ctx, program, "-world", w.name, flag, strconv.Itoa(n), "-bugs=false")
	cmd.Env = append(os.Environ(), bugVariable+"="+b.name)
	out, err := cmd.CombinedOutput()
	if err == nil {
		return 0, "", nil
	}
	found := violation.FindStringSubmatch(string(out))
	if found == nil || !slices.Contains(strings.Split(b.want, "|"), found[2]) {
		return 0, "", fmt.Errorf("the bug %q should violate %s: %w\n%s", b.name, b.want, err, out)
	}
	seed, err = strconv.Atoi(found[1])
	return seed, found[2], err
}
