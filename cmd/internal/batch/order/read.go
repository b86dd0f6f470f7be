package order

import (
	"io"
	"path"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// wrappers are programs that run the rest of their command line once, whatever has happened before.
var wrappers = []string{
	"command", "env", "exec", "ionice", "nice", "nohup", "numactl", "stdbuf", "taskset", "time", "timeout",
}

// script is what Read has gathered.
type script struct {
	file      *syntax.File
	functions map[string]*syntax.Stmt
	assigned  map[string][]*syntax.Word // the values of variables; nil stands for one that is computed
	calls     []call
	requeues  bool // it does so in its normal course, and not only on a signal
}

// call is a command that may start Fermata.
type call struct {
	words     []string // those of its arguments that are literal
	text      string   // all that a step is recognised by
	skippable bool
	looped    bool
	repeats   bool // a loop may make it twice with the same words
	leaves    bool // a later command may end its loop early
}

// place says where in the script a command is.
type place struct {
	skippable bool
	loops     []syntax.Node
	scopes    []scope // of the function, subshells and loops around it
	functions []string
}

// scope is a part of a script that some commands jump out of, or to the end of.
type scope struct {
	node  syntax.Node
	jumps []string
}

func (p place) within(node syntax.Node, jumps ...string) place {
	p.scopes = append(slices.Clip(p.scopes), scope{node, jumps})
	return p
}

func (p place) inLoop(loop syntax.Node, skippable bool) place {
	p.skippable, p.loops = p.skippable || skippable, append(slices.Clip(p.loops), loop)
	return p.within(loop, "continue", "break")
}

// Read returns what a shell script shows about a call of Fermata with some arguments.
func Read(text io.Reader, args []string) Script {
	file, err := syntax.NewParser().Parse(text, "")
	if err != nil {
		return Script{}
	}
	s := script{file: file, functions: map[string]*syntax.Stmt{}, assigned: assignments(file)}
	s.walk(file, place{})
	found := Script{Kind: s.kindOf(args)}
	if !s.requeues {
		return found
	}
	if slices.ContainsFunc(s.calls, func(c call) bool { return c.looped || c.skippable }) {
		return Script{} // nothing shows whether it has come to its end
	}
	found.RequeuesAfter = len(s.calls)
	return found
}

// kindOf returns the kind of all calls that may have some arguments.
func (s *script) kindOf(args []string) Kind {
	like := slices.DeleteFunc(slices.Clone(s.calls), func(c call) bool { return !isAmong(c.words, args) })
	if len(like) == 0 { // the call is in another file
		return Open
	}
	kind, seen := Fixed, map[string]int{}
	for _, c := range like {
		seen[c.text]++
	}
	for _, c := range like {
		skippable := c.skippable || c.leaves && seen[c.text] > 1
		if skippable && (c.repeats || seen[c.text] > 1) {
			return Open
		} else if skippable {
			kind = Distinct
		}
	}
	return kind
}

// isAmong reports whether some words occur in the same order among others.
func isAmong(words, others []string) bool {
	for _, other := range others {
		if len(words) > 0 && words[0] == other {
			words = words[1:]
		}
	}
	return len(words) == 0
}

// walk gathers the calls below a node.
func (s *script) walk(top syntax.Node, at place) {
	maybe := at
	maybe.skippable = true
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
		case *syntax.Subshell:
			s.walkAll(n.Stmts, at.within(n, "exit"))
		case *syntax.CmdSubst:
			s.walkAll(n.Stmts, at.within(n, "exit"))
		case *syntax.BinaryCmd:
			if n.Op != syntax.AndStmt && n.Op != syntax.OrStmt {
				s.walkAll([]*syntax.Stmt{n.X, n.Y}, at.within(n, "exit")) // the parts of a pipeline are subshells
				break
			}
			s.walk(n.X, at)
			s.walk(n.Y, maybe)
		case *syntax.WhileClause:
			s.walkAll(slices.Concat(n.Cond, n.Do), at.inLoop(n, true))
		case *syntax.ForClause:
			s.walkAll(n.Do, at.inLoop(n, !s.isConstant(n.Loop)))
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

// command notes a call or a requeue, or follows a function.
func (s *script) command(statement *syntax.Stmt, c *syntax.CallExpr, at place) {
	before, after := at.jumpsAround(c)
	at.skippable = at.skippable || before || after && len(at.loops) > 1
	name := c.Args[0].Lit()
	if body := s.functions[name]; body != nil {
		if slices.Contains(at.functions, name) {
			s.calls = append(s.calls, call{skippable: true, repeats: true})
			return
		}
		at.scopes, at.functions = nil, append(slices.Clip(at.functions), name)
		s.walk(body, at.within(body, "return"))
		return
	}
	if path.Base(name) == "scontrol" && len(c.Args) > 1 && strings.HasPrefix(c.Args[1].Lit(), "requeue") {
		s.requeues = true
	}
	program := s.programAmong(c.Args)
	if program < 0 {
		return
	}
	found := call{
		skippable: at.skippable || program > 0 && !slices.Contains(wrappers, path.Base(name)),
		looped:    len(at.loops) > 0, leaves: after,
	}
	for _, word := range c.Args[program+1:] {
		if isLiteral(word) && word.Lit() != "" && !strings.ContainsAny(word.Lit(), `\~{`) {
			found.words = append(found.words, word.Lit())
		}
	}
	telling := tellingParts(statement, c, program)
	for _, node := range telling {
		found.text += textOf(node)
	}
	for i, loop := range at.loops {
		shown := slices.Concat(telling, commands(loop, "cd", "pushd"))
		found.repeats = found.repeats || !mentions(shown, turning(at.loops[i:]))
	}
	s.calls = append(s.calls, found)
}

// jumpsAround reports whether a jump may pass a command, and whether one behind it may leave a scope early.
func (p place) jumpsAround(c syntax.Node) (before, after bool) {
	for _, in := range p.scopes {
		for _, jump := range commands(in.node, in.jumps...) {
			if c.Pos().After(jump.Pos()) {
				before = true
			} else if !runs(jump, "continue") {
				after = true
			}
		}
	}
	return before, after
}

// tellingParts returns the parts of a call that a step is recognised by.
func tellingParts(statement *syntax.Stmt, c *syntax.CallExpr, program int) []syntax.Node {
	telling := []syntax.Node{&syntax.CallExpr{Args: c.Args[program:]}}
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
	return telling
}

// programAmong returns the position of the word of a command that names Fermata or may do so, or -1.
func (s *script) programAmong(words []*syntax.Word) int {
	for i, word := range words {
		isProgram := strings.EqualFold(path.Base(strings.Trim(textOf(word), `"'${}`)), "fermata")
		if isProgram && i+1 < len(words) && (i == 0 || slices.Contains([]string{"run", "slurm"}, words[i+1].Lit())) {
			return i
		}
		for _, name := range variables(word) {
			values := s.assigned[name]
			if i == 0 && len(values) == 0 && !strings.Contains(textOf(word), "/") ||
				slices.ContainsFunc(values, func(v *syntax.Word) bool {
					return v == nil && i == 0 || v != nil && strings.Contains(strings.Trim(textOf(v), `"'`)+" ", "fermata ")
				}) {
				return i
			}
		}
	}
	return -1
}
