package compat

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/exp/apidiff"
)

func checkGoNames(t *testing.T, release string) {
	needHistory(t)
	for _, broken := range brokenNames(publicPackages(t, sourceOf(t, release)), publicPackages(t, top)) {
		t.Errorf("%s\n\tinstead: keep the name of %s as a forwarder, and add a new one", broken, release)
	}
}

// newPublic lists the packages that other modules are meant to import, and that the last release did not have.
var newPublic = []string{}

func TestPackages_NewOnesAreInternal(t *testing.T) {
	needHistory(t)
	allowed := slices.Concat(publicPaths(t, sourceOf(t, releases[0])), newPublic)
	for _, path := range publicPaths(t, top) {
		if !slices.Contains(allowed, path) {
			t.Errorf("%s is a new public package\n\twhy: the next release freezes all its names"+
				"\n\tinstead: move it below an internal/, or add it to newPublic if it is for other modules", path)
		}
	}
}

func publicPackages(t *testing.T, dir string) *apidiff.Module {
	t.Helper()
	return &apidiff.Module{Path: "fermata", Packages: compiled(t, dir, publicPaths(t, dir)...)}
}

// publicPaths returns the packages of the module in dir that other modules can import.
func publicPaths(t *testing.T, dir string) []string {
	t.Helper()
	paths := strings.Fields(string(output(t, dir, "go", "list", "-find", "-f",
		`{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}}{{end}}`, "./...")))
	paths = slices.DeleteFunc(paths, func(path string) bool { return strings.Contains(path+"/", "/internal/") })
	if len(paths) == 0 {
		t.Fatalf("%s has no packages", dir)
	}
	return paths
}

// compiled compiles packages of the module in dir, and returns their types.
func compiled(t *testing.T, dir string, paths ...string) (packages []*types.Package) {
	t.Helper()
	exports := map[string]string{}
	list := append([]string{"list", "-trimpath", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}"}, paths...)
	for line := range strings.Lines(string(output(t, dir, "go", list...))) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = file
	}
	from := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exports[path])
	})
	for _, path := range paths {
		p, err := from.Import(path)
		must(t, err)
		packages = append(packages, p)
	}
	return packages
}

// addedMethod matches apidiff's report of a new method in an interface, the only addition that it calls incompatible.
var addedMethod = regexp.MustCompile(`: added$`)

// brokenNames lists the changes after which a program may not compile. Interfaces may gain methods.
func brokenNames(before, after *apidiff.Module) (broken []string) {
	for _, c := range apidiff.ModuleChanges(before, after).Changes {
		if !c.Compatible && !addedMethod.MatchString(c.Message) {
			broken = append(broken, c.Message)
		}
	}
	slices.Sort(broken)
	return broken
}

func TestBrokenNames(t *testing.T) {
	module := func(source string) *apidiff.Module {
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, "p.go", "package p;"+source, 0)
		must(t, err)
		p, err := new(types.Config).Check("fermata/p", files, []*ast.File{file}, nil)
		must(t, err)
		return &apidiff.Module{Path: "fermata", Packages: []*types.Package{p}}
	}
	got := brokenNames(
		module("func Gone(){}; func F(){}; type S struct{}; type I interface{ A() }"),
		module("func Fresh(){}; func F(int){}; type S struct{ l []int }; type I interface{ A(); B() }"))
	want := []string{"./p.F: changed from func() to func(int)", "./p.Gone: removed",
		"./p.S: old is comparable, new is not"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
