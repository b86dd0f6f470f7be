package order

import (
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// turning returns the variables that change with each turn of the first of some nested loops.
func turning(loops []syntax.Node) (names []string) {
	var inner map[string][]*syntax.Word
	if len(loops) > 1 {
		inner = assignments(loops[1])
	}
	all := assignments(loops[0])
	for known := -1; known < len(names); {
		known = len(names)
		for name, values := range all {
			changes := func(v *syntax.Word) bool {
				return v == nil || strings.Contains(textOf(v), "$((") || mentions([]syntax.Node{v}, append(names, name))
			}
			if len(inner[name]) == 0 && !slices.Contains(names, name) && slices.ContainsFunc(values, changes) {
				names = append(names, name)
			}
		}
	}
	return names
}

// isConstant reports whether the head of a loop gives the same turns in each attempt.
func (s *script) isConstant(head syntax.Node) bool {
	counter, counts := "", false
	if loop, ok := head.(*syntax.CStyleLoop); ok {
		if init, ok := loop.Init.(*syntax.BinaryArithm); ok {
			counter = textOf(init.X)
		}
		counts = true
	}
	for node := range syntax.Preorder(head) {
		switch n := node.(type) {
		case *syntax.WordIter:
			if len(n.Items) == 0 && !s.isSet("@") {
				return false
			}
		case *syntax.CallExpr:
			if len(n.Args) == 0 || n.Args[0].Lit() != "seq" {
				return false
			}
		case *syntax.ParamExp:
			if n.Param == nil || n.Param.Value != counter && !s.isSet(n.Param.Value) {
				return false
			}
		case *syntax.ArithmExp, *syntax.Redirect:
			return false
		case *syntax.Lit:
			isVariable := counts && syntax.ValidName(n.Value) && n.Value != counter
			if strings.ContainsAny(n.Value, "*?[") || isVariable && !s.isSet(n.Value) {
				return false
			}
		}
	}
	return true
}

// isSet reports whether a variable has the same value in each attempt: it is an argument of the script, or is set once
// to something constant, and no other file or text is run afterwards.
func (s *script) isSet(name string) bool {
	if strings.Trim(name, "0123456789@") == "" {
		return len(s.functions) == 0 && !runs(s.file, "shift")
	}
	values := s.assigned[name]
	if len(values) != 1 || values[0] == nil || slices.Contains(variables(values[0]), name) {
		return false
	}
	overrides := func(c syntax.Node) bool { return c.Pos().After(values[0].Pos()) }
	rest := script{file: s.file, functions: s.functions} // so that only arguments count as set
	return rest.isConstant(values[0]) && !slices.ContainsFunc(commands(s.file, "source", ".", "eval"), overrides)
}
