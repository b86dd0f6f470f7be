//go:build !race

// The race detector could find nothing here, and would slow down the tests that this test builds.

package cut_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"
)

// mutantVariable names the environment variable that selects the mutant, in the tests that this
// test builds.
const mutantVariable = "FERMATA_CUT_MUTANT"

// TestLong_Mutation_EveryUserNoticesEachBrokenLine breaks each comparison and each verdict of
// cut.go in turn. Each time, the explorer, the simulation and the tests of the switch must
// fail. This proves that all three use the rules, and that every line of them matters.
//
// The product does not contain the broken lines. The tests are built with a changed copy of
// cut.go, in which an environment variable selects the line to break. It takes about 1 minute.
func TestLong_Mutation_EveryUserNoticesEachBrokenLine(t *testing.T) {
	if testing.Short() {
		t.Skip("builds the tests of three packages")
	}
	users := []struct {
		name, tests string
		packages    []string
	}{
		{"explorer", "TestExplorer", []string{"fermata/protocol/cut"}},
		{"simulation", "TestCalm", []string{"fermata/protocol/round/roundsim"}},
		{"switch", "TestRule", []string{"fermata/nodeagent/fabric/port", "fermata/nodeagent/fabric"}},
	}
	dir := t.TempDir()
	mutants := writeMutants(t, dir)
	t.Logf("%d mutants:\n%s", len(mutants), strings.Join(mutants, "\n"))
	build := []string{"test", "-c", "-vet=off", "-overlay", filepath.Join(dir, "overlay.json"), "-o", dir + "/"}
	for _, u := range users {
		build = append(build, u.packages...)
	}
	if out, err := exec.Command("go", build...).CombinedOutput(); err != nil {
		t.Fatalf("build tests with a changed cut.go: %v\n%s", err, out)
	}
	for _, u := range users {
		t.Run(u.name, func(t *testing.T) {
			for _, mutant := range append([]string{"none"}, mutants...) {
				noticed := false
				for _, pkg := range u.packages {
					test := exec.Command(filepath.Join(dir, path.Base(pkg)+".test"), "-test.short", "-test.failfast", "-test.run", u.tests)
					test.Dir = dir
					test.Env = append(os.Environ(), mutantVariable+"="+mutant)
					out, err := test.CombinedOutput()
					if mutant == "none" && err != nil {
						t.Fatalf("%s of %s fails with nothing broken: %v\n%s", u.tests, pkg, err, out)
					}
					noticed = noticed || bytes.Contains(out, []byte("--- FAIL: "))
				}
				if !noticed && mutant != "none" {
					t.Errorf("%s does not notice this: %s", u.tests, mutant)
				}
			}
		})
	}
}

// writeMutants writes an overlay for the go command, which replaces cut.go by a copy in which
// each line can be broken. It returns the names of the mutants.
func writeMutants(t *testing.T, dir string) []string {
	t.Helper()
	file, err := filepath.Abs("cut.go")
	if err != nil {
		t.Fatal(err)
	}
	src, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	src, mutants := mutate(t, src)
	switches := filepath.Join(filepath.Dir(file), "broken.go")
	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{
		file: filepath.Join(dir, "cut.go"), switches: filepath.Join(dir, "broken.go"),
	}})
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string][]byte{"cut.go": src, "broken.go": []byte(brokenSource), "overlay.json": overlay} {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return mutants
}

const brokenSource = `package cut

import "os"

var mutant = os.Getenv("` + mutantVariable + `")

func broken(name string) bool { return name == mutant }
`

// mutate changes source code so that each comparison can be negated, and each verdict
// replaced by another one.
func mutate(t *testing.T, src []byte) (changed []byte, mutants []string) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "cut.go", src, 0)
	if err != nil {
		t.Fatal(err)
	}
	done := 0 // how many bytes of src have been copied
	insert := func(at token.Pos, format string, args ...any) {
		offset := files.Position(at).Offset
		changed = fmt.Appendf(append(changed, src[done:offset]...), format, args...)
		done = offset
	}
	mutant := func(at ast.Expr, change string) string {
		from, to := files.Position(at.Pos()), files.Position(at.End())
		mutants = append(mutants, fmt.Sprintf("line %d: %s: %s", from.Line, src[from.Offset:to.Offset], change))
		return mutants[len(mutants)-1]
	}
	for _, decl := range file.Decls {
		rule, ok := decl.(*ast.FuncDecl)
		if !ok {
			continue
		}
		before := len(mutants)
		ast.Inspect(rule, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.BinaryExpr:
				if n.Op.Precedence() == token.EQL.Precedence() { // it compares
					insert(n.Pos(), "((")
					insert(n.End(), ") != broken(%q))", mutant(n, "negated"))
				}
			case *ast.ReturnStmt:
				verdict, ok := n.Results[0].(*ast.Ident)
				for _, other := range []string{"Deliver", "Record", "Wait"} {
					if ok && other != verdict.Name {
						insert(n.Pos(), "if broken(%q) { return %s }; ", mutant(verdict, other), other)
					}
				}
			}
			return true
		})
		if len(mutants) == before {
			t.Errorf("%s contains neither a comparison nor a verdict that this test can break", rule.Name.Name)
		}
	}
	return append(changed, src[done:]...), mutants
}
