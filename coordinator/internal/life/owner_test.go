package life

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

const storePackage = "fermata/coordinator/store"

// owned are the fields of store.Cluster that hold its state, and the functions of package store that change them.
var owned = []string{
	"State", "Desired", "Waiting", "Recovery", "Job",
	"Settle", "Replace", "Raised", "NoteUnended",
}

func TestOwner_NoOtherPackageWritesTheState(t *testing.T) {
	mode := packages.NeedName | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo
	all, err := packages.Load(&packages.Config{Mode: mode}, "fermata/coordinator/...")
	if err != nil || packages.PrintErrors(all) > 0 {
		t.Fatal("cannot load the packages:", err)
	}
	own := 0
	for _, p := range all {
		for _, at := range writes(p) {
			switch {
			case strings.HasSuffix(p.PkgPath, "/internal/life"):
				own++
			case !strings.HasPrefix(p.PkgPath, storePackage): // which declares, copies and decodes the fields
				t.Errorf("%s changes the state of a cluster; apply an event of package life instead", p.Fset.Position(at))
			}
		}
	}
	if own == 0 {
		t.Error("the test does not even find the writes of this package")
	}
}

// writes returns where a package assigns to an owned field, takes its address, or uses an owned function.
func writes(p *packages.Package) (found []token.Pos) {
	isOwned := func(name *ast.Ident) bool {
		o := p.TypesInfo.Uses[name]
		return o != nil && o.Pkg() != nil && o.Pkg().Path() == storePackage && slices.Contains(owned, o.Name())
	}
	target := func(e ast.Expr) {
		ast.Inspect(e, func(n ast.Node) bool {
			if name, is := n.(*ast.Ident); is && isOwned(name) {
				if _, field := p.TypesInfo.Uses[name].(*types.Var); field {
					found = append(found, name.Pos())
				}
			}
			return true
		})
	}
	for _, file := range p.Syntax {
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.AssignStmt:
				for _, left := range n.Lhs {
					target(left)
				}
			case *ast.IncDecStmt:
				target(n.X)
			case *ast.KeyValueExpr:
				target(n.Key)
			case *ast.UnaryExpr:
				if _, selects := n.X.(*ast.SelectorExpr); selects && n.Op == token.AND {
					target(n.X)
				}
			case *ast.Ident:
				f, function := p.TypesInfo.Uses[n].(*types.Func)
				if function && isOwned(n) && !strings.Contains(f.FullName(), "Store)") { // Store.Settle is about rounds
					found = append(found, n.Pos())
				}
			}
			return true
		})
	}
	return found
}
