package order

import (
	"io"
	"path"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// script is what Read has gathered.
type script struct {
	functions map[string]*syntax.Stmt
	assigned  map[string][]*syntax.Word // the values of variables; nil stands for one that is computed
	calls     []call
}

// call is a command that may start Fermata.
type call struct {
	text      string
	skippable bool
	repeats   bool // a loop may make it twice with the same words
}

// place says where in the script a command is.
type place struct {
	skippable bool
	loops     []syntax.Node
	functions []string
}

// Read returns the kind of a shell script.
func Read(text io.Reader) Kind {
	file, err := syntax.NewParser().Parse(text, "")
	if err != nil {
		return Open
	}
	s := script{functions: map[string]*syntax.Stmt{}, assigned: assignments(file)}
	s.walk(file, place{})
	if len(s.calls) == 0 { // they are in another file
		return Open
	}
	kind, seen := Fixed, map[string]int{}
	for _, c := range s.calls {
		seen[c.text]++
	}
	for _, c := range s.calls {
		if c.skippable && (c.repeats || seen[c.text] > 1) {
			return Open
		} else if c.skippable {
			kind = Distinct
		}
	}
	return kind
}

// walk gathers the calls below a node.
func (s *script) walk(top syntax.Node, at place) {
	maybe := at
	maybe.skippable = true
	inside := func(loop syntax.Node, skippable bool) place {
		return place{at.skippable || skippable, append(slices.Clip(at.loops), loop), at.functions}
	}
	syntax.Walk(top, func(node syntax.Node) bool {
		switch n := node.(type) {
		case *syntax.FuncDecl:
			if n.Name != nil {
				s.functions[n.Name.Value] = n.Body
			}
		case *syntax.IfClause:
			s.walkAll(n.Cond, at)
			if s.walkAll(n.Then, maybe); n.Else != nil {
				s.walk(n.Else, maybe)
			}
		case *syntax.CaseItem:
			s.walkAll(n.Stmts, maybe)
		case *syntax.BinaryCmd:
			if n.Op != syntax.AndStmt && n.Op != syntax.OrStmt {
				return true
			}
			s.walk(n.X, at)
			s.walk(n.Y, maybe)
		case *syntax.WhileClause:
			s.walkAll(slices.Concat(n.Cond, n.Do), inside(n, true))
		case *syntax.ForClause:
			s.walkAll(n.Do, inside(n, !s.isConstant(n.Loop) || runs(n, "continue", "break")))
		case *syntax.Stmt:
			if c, ok := n.Cmd.(*syntax.CallExpr); ok && len(c.Args) > 0 {
				s.command(n, c, at)
			}
			return true
		default:
			return true
		}
		return false
	})
}

func (s *script) walkAll(all []*syntax.Stmt, at place) {
	for _, statement := range all {
		s.walk(statement, at)
	}
}

// command notes a call, or follows a function.
func (s *script) command(statement *syntax.Stmt, c *syntax.CallExpr, at place) {
	name := c.Args[0].Lit()
	if body := s.functions[name]; body != nil {
		if slices.Contains(at.functions, name) {
			s.calls = append(s.calls, call{skippable: true, repeats: true})
			return
		}
		s.walk(body, place{at.skippable || runs(body, "return"), at.loops, append(slices.Clip(at.functions), name)})
		return
	}
	if !s.mayCall(c.Args) {
		return
	}
	telling := []syntax.Node{&syntax.CallExpr{Args: c.Args}} // what a step is recognised by
	for _, a := range c.Assigns {
		if a.Name != nil && a.Name.Value == Variable {
			telling = append(telling, a)
		}
	}
	for _, r := range statement.Redirs {
		if r.Op == syntax.RdrIn {
			telling = append(telling, r.Word)
		}
	}
	repeats := false
	for i, loop := range at.loops {
		repeats = repeats || !mentions(slices.Concat(telling, commands(loop, "cd", "pushd")), turning(at.loops[i:]))
	}
	var text strings.Builder
	for _, node := range telling {
		text.WriteString(textOf(node))
	}
	s.calls = append(s.calls, call{text: text.String(), skippable: at.skippable, repeats: repeats})
}

// turning returns the variables that change with each turn of the first of some nested loops.
func turning(loops []syntax.Node) (names []string) {
	var inner map[string][]*syntax.Word
	if len(loops) > 1 {
		inner = assignments(loops[1])
	}
	for name, values := range assignments(loops[0]) {
		if len(inner[name]) == 0 && slices.ContainsFunc(values, func(v *syntax.Word) bool { return !isLiteral(v) }) {
			names = append(names, name)
		}
	}
	return names
}

// mayCall reports whether a command names Fermata, or is given by a variable that may do so.
func (s *script) mayCall(words []*syntax.Word) bool {
	for i, word := range words {
		isProgram := strings.EqualFold(path.Base(strings.Trim(textOf(word), `"'${}`)), "fermata")
		if isProgram && i+1 < len(words) {
			return true
		}
		for _, name := range variables(word) {
			values := s.assigned[name]
			if i == 0 && len(values) == 0 && !strings.Contains(textOf(word), "/") ||
				slices.ContainsFunc(values, func(v *syntax.Word) bool {
					return v == nil && i == 0 || v != nil && strings.Contains(textOf(v), "fermata")
				}) {
				return true
			}
		}
	}
	return false
}

// isConstant reports whether the head of a loop gives the same turns in each attempt.
func (s *script) isConstant(head syntax.Node) bool {
	var own []string
	if loop, ok := head.(*syntax.CStyleLoop); ok && loop.Init != nil {
		if init, ok := loop.Init.(*syntax.BinaryArithm); ok {
			own = append(own, textOf(init.X))
		}
	}
	isSet := func(name string) bool {
		values := s.assigned[name]
		return slices.Contains(own, name) || len(values) == 1 && isLiteral(values[0])
	}
	_, counts := head.(*syntax.CStyleLoop)
	for node := range syntax.Preorder(head) {
		switch n := node.(type) {
		case *syntax.WordIter:
			if len(n.Items) == 0 {
				return false
			}
		case *syntax.CallExpr:
			if len(n.Args) == 0 || n.Args[0].Lit() != "seq" {
				return false
			}
		case *syntax.ParamExp:
			if n.Param == nil || !isSet(n.Param.Value) {
				return false
			}
		case *syntax.ArithmExp, *syntax.Redirect:
			return false
		case *syntax.Lit:
			if strings.ContainsAny(n.Value, "*?[") || counts && syntax.ValidName(n.Value) && !isSet(n.Value) {
				return false
			}
		}
	}
	return true
}
