package spec

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// place is a value in the file together with its position, so that problems found later can
// be reported with line and path. The zero place is a missing value.
type place struct {
	node *yaml.Node
	path string
	in   *Problems
}

func (p place) present() bool { return p.node != nil }

func (p place) line() int {
	if p.node == nil {
		return 1
	}
	return max(p.node.Line, 1)
}

func (p place) problem(format string, args ...any) {
	p.in.add(p.line(), p.path, format, args...)
}

func (p place) child(key string, n *yaml.Node) place {
	path := key
	if p.path != "" && !strings.HasPrefix(key, "[") {
		path = p.path + "." + key
	} else if p.path != "" {
		path = p.path + key
	}
	return place{node: n, path: path, in: p.in}
}

// parse parses the only document in data. If that is impossible, it records the reason and
// returns the zero place.
func parse(data []byte, in *Problems) place {
	if len(data) > MaxBytes {
		in.add(1, "", "file has %d bytes, at most %d are allowed", len(data), MaxBytes)
		return place{}
	}
	var root *yaml.Node
	for dec := yaml.NewDecoder(bytes.NewReader(data)); ; {
		var doc yaml.Node
		switch err := dec.Decode(&doc); {
		case errors.Is(err, io.EOF) && root == nil:
			in.add(1, "", "file is empty")
			return place{}
		case errors.Is(err, io.EOF):
			return place{node: root, in: in}
		case err != nil:
			syntaxProblem(data, err, in)
			return place{}
		case blank(&doc):
		case root != nil:
			in.add(doc.Line, "", "a second document begins here; a file describes one cluster")
			return place{}
		default:
			root = doc.Content[0]
		}
	}
}

func syntaxProblem(data []byte, err error, in *Problems) {
	line, reason := typed.Syntax(data, err)
	in.add(line, "", "not YAML: %s", reason)
}

// blank reports whether a document has nothing but comments.
func blank(doc *yaml.Node) bool {
	return doc.Content[0].Kind == yaml.ScalarNode && doc.Content[0].ShortTag() == "!!null"
}

// resolved reports whether the value exists. It refuses aliases, of which a few bytes can
// expand to gigabytes, and keys without a value.
func (p place) resolved() bool {
	switch {
	case p.node == nil:
		return false
	case p.node.Kind == yaml.AliasNode:
		p.problem("aliases (*%s) are not supported; use defaults for values that guests share", p.node.Value)
		return false
	case p.node.Kind == yaml.ScalarNode && p.node.ShortTag() == "!!null":
		p.problem("has no value")
		return false
	}
	return true
}

// renamed maps former names of keys to their current names. Files and stored specifications
// may still use the former names.
var renamed = map[string]string{"confidential": "excluded_memory"}

// fields returns the values of known keys in a mapping. Unknown and duplicate keys are
// problems. The second result is false if p is not a mapping.
func (p place) fields(known ...string) (map[string]place, bool) {
	if !p.resolved() {
		return nil, false
	}
	if p.node.Kind != yaml.MappingNode {
		p.problem("want a mapping with keys such as %s", known[0])
		return nil, false
	}
	if found, again := p.in.mapped[p.node]; again {
		return maps.Clone(found), true
	}
	found := make(map[string]place, len(known))
	for i := 0; i+1 < len(p.node.Content); i += 2 {
		key, value := p.node.Content[i], p.node.Content[i+1]
		at := p.child(shortKey(key.Value), value)
		name := key.Value
		if now, former := renamed[name]; former {
			p.in.notices = append(p.in.notices, fmt.Sprintf("%s:%d: the key %s is now called %s", p.in.File, key.Line, name, now))
			name = now
		}
		if key.Kind != yaml.ScalarNode || !slices.Contains(known, name) {
			place{key, p.path, p.in}.problem("unknown key %s (known: %s)", keyText(key), strings.Join(known, ", "))
			continue
		}
		if first, twice := found[name]; twice {
			place{key, at.path, p.in}.problem("given twice, first on line %d", first.line())
			continue
		}
		found[name] = at
	}
	if p.in.mapped == nil {
		p.in.mapped = map[*yaml.Node]map[string]place{}
	}
	p.in.mapped[p.node] = found
	return maps.Clone(found), true
}

// keyText formats a key, which may be of any type, for example a mapping.
func keyText(n *yaml.Node) string {
	if n.Kind != yaml.ScalarNode {
		return "that is not a word"
	}
	return clip(n.Value)
}

// maxShown bounds the part of a wrong value that a problem quotes.
const maxShown = 60

func clip(s string) string {
	return strconv.Quote(text.Clip(strings.ToValidUTF8(s, "?"), maxShown))
}

func shortKey(s string) string {
	if len(s) > maxShown {
		return s[:maxShown]
	}
	return s
}

// items returns the elements of a list with at most limit elements.
func (p place) items(limit int) []place {
	if !p.resolved() {
		return nil
	}
	if p.node.Kind != yaml.SequenceNode {
		p.problem("want a list")
		return nil
	}
	if len(p.node.Content) > limit {
		p.problem("has %d entries, at most %d are allowed", len(p.node.Content), limit)
		return nil
	}
	list := make([]place, 0, len(p.node.Content))
	for i, n := range p.node.Content {
		list = append(list, p.child(fmt.Sprintf("[%d]", i), n))
	}
	return list
}

// maxText bounds a value before its variables are replaced for each guest. No value may be longer
// than a path.
const maxText = maxPath

// text returns the scalar as it was written. Numbers and booleans are accepted as text: a
// guest may be called 7.
func (p place) text() (string, bool) {
	if !p.resolved() {
		return "", false
	}
	if p.node.Kind != yaml.ScalarNode {
		p.problem("want a single value")
		return "", false
	}
	if len(p.node.Value) > maxText {
		p.problem("text has %d bytes, at most %d are allowed", len(p.node.Value), maxText)
		return "", false
	}
	switch p.node.ShortTag() {
	case "!!str", "!!int", "!!float", "!!bool", "!!timestamp":
		return p.allocated(p.node.Value)
	default:
		p.problem("tag %s is not supported", clip(p.node.ShortTag()))
		return "", false
	}
}

// emptyText reports whether the value is "", which some keys do not allow.
func (p place) emptyText() bool {
	return p.node.Kind == yaml.ScalarNode && p.node.ShortTag() == "!!str" && p.node.Value == ""
}
