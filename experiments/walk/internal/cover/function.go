package cover

import (
	"crypto/sha256"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/tools/cover"
)

// function is a declaration at the top of a file. That of a variable may have statements, too.
type function struct {
	File, Name string
	Digest     string // of its text
	Blocks     []cover.ProfileBlock

	first, last int // lines
}

// readSources returns the declarations in each file of the subjects.
func readSources(top string) (map[string][]function, error) {
	all := map[string][]function{}
	for _, subject := range subjects {
		err := fs.WalkDir(os.DirFS(top), subject, func(file string, _ fs.DirEntry, err error) error {
			if err == nil && strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, "_test.go") {
				all[file], err = readFunctions(top, file)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

func readFunctions(top, file string) (all []function, _ error) {
	text, err := os.ReadFile(filepath.Join(top, file))
	if err != nil {
		return nil, err
	}
	positions := token.NewFileSet()
	tree, err := parser.ParseFile(positions, file, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, d := range tree.Decls {
		from, to := positions.Position(d.Pos()), positions.Position(d.End())
		digest := sha256.Sum256(text[from.Offset:to.Offset])
		all = append(all, function{
			File: file, Name: nameOf(d), Digest: fmt.Sprintf("%x", digest[:12]), first: from.Line, last: to.Line,
		})
	}
	return all, nil
}

func nameOf(d ast.Decl) string {
	switch f, ok := d.(*ast.FuncDecl); {
	case !ok:
		return "var"
	case f.Recv == nil:
		return f.Name.Name
	default:
		return strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") + "." + f.Name.Name
	}
}

// attribute returns the functions that have blocks in a profile, with these.
func attribute(profile string, sources map[string][]function) (counted []function, _ error) {
	files, err := cover.ParseProfiles(profile)
	for _, p := range files {
		for _, f := range sources[strings.TrimPrefix(p.FileName, module)] {
			f.Blocks = slices.DeleteFunc(slices.Clone(p.Blocks), func(b cover.ProfileBlock) bool {
				return b.StartLine < f.first || b.EndLine > f.last
			})
			if len(f.Blocks) > 0 {
				counted = append(counted, f)
			}
		}
	}
	return counted, err
}
