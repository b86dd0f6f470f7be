package order

import (
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

func textOf(node syntax.Node) string {
	var text strings.Builder
	_ = syntax.NewPrinter().Print(&text, node) // it knows all nodes that are given to it here
	return text.String()
}

// isLiteral reports whether a word is the same wherever it is expanded.
func isLiteral(word *syntax.Word) bool {
	return word != nil && !strings.ContainsAny(textOf(word), "$`*?[")
}

// commands returns the commands below a node that have one of the names.
func commands(top syntax.Node, names ...string) (all []syntax.Node) {
	for node := range syntax.Preorder(top) {
		if c, ok := node.(*syntax.CallExpr); ok && len(c.Args) > 0 && slices.Contains(names, c.Args[0].Lit()) {
			all = append(all, c)
		}
	}
	return all
}

func runs(top syntax.Node, names ...string) bool { return len(commands(top, names...)) > 0 }

// variables returns those that are expanded below a node.
func variables(top syntax.Node) (names []string) {
	for node := range syntax.Preorder(top) {
		if p, ok := node.(*syntax.ParamExp); ok && p.Param != nil {
			names = append(names, p.Param.Value)
		}
	}
	return names
}

// mentions reports whether any of the nodes expands any of the variables.
func mentions(nodes []syntax.Node, names []string) bool {
	return slices.ContainsFunc(nodes, func(node syntax.Node) bool {
		return slices.ContainsFunc(variables(node), func(name string) bool { return slices.Contains(names, name) })
	})
}

// assignments returns the values that variables get below a node. nil stands for one that is no single word.
func assignments(top syntax.Node) map[string][]*syntax.Word {
	all := map[string][]*syntax.Word{}
	computed := func(name string) { all[name] = append(all[name], nil) }
	for node := range syntax.Preorder(top) {
		switch n := node.(type) {
		case *syntax.Assign:
			if n.Name != nil && !n.Naked {
				all[n.Name.Value] = append(all[n.Name.Value], valueOf(n))
			}
		case *syntax.WordIter:
			computed(n.Name.Value)
		case *syntax.UnaryArithm:
			if n.Op == syntax.Inc || n.Op == syntax.Dec {
				computed(textOf(n.X))
			}
		case *syntax.BinaryArithm:
			if n.Op == syntax.Assgn || n.Op == syntax.AddAssgn || n.Op == syntax.SubAssgn {
				computed(textOf(n.X))
			}
		case *syntax.CallExpr:
			if len(n.Args) > 0 && n.Args[0].Lit() == "read" {
				for _, word := range n.Args[1:] {
					computed(word.Lit())
				}
			}
		}
	}
	return all
}

// valueOf returns the value of an assignment. For an array, that is all its elements in one word.
func valueOf(a *syntax.Assign) *syntax.Word {
	if a.Array == nil {
		return a.Value
	}
	joined := &syntax.Word{Parts: []syntax.WordPart{&syntax.Lit{ValuePos: a.Pos(), ValueEnd: a.Pos()}}}
	for _, element := range a.Array.Elems {
		if element.Value != nil {
			joined.Parts = append(append(joined.Parts, element.Value.Parts...), &syntax.Lit{Value: " "})
		}
	}
	return joined
}
