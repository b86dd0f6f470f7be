package compose

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"

	"fermata/coordinator/spec"
	"fermata/internal/yamlwalk"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// key leads to a value of the merged project, as services.db.volumes[/data] does.
type key []string

func (k key) to(steps ...string) key { return slices.Concat(k, steps) }

// item leads to the element of a list that has this text in it. Its index would differ from file to file.
func (k key) item(text string) key { return k.to("[" + text + "]") }

func (k key) String() string { return strings.ReplaceAll(strings.Join(k, "."), ".[", "[") }

func serviceKey(name string, steps ...string) key { return key{"services", name}.to(steps...) }

// file is a Compose file as it was written.
type file struct {
	name   string
	text   []byte
	roots  []node // of its documents, the last one first
	syntax yamlwalk.Report
}

// node is a value in a file, with the line of its key. Node is nil if the file lacks it.
type node struct {
	*yaml.Node
	file *file
	line int
}

func readFile(name string) ([]byte, error) {
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fault.Wrap(fault.NotFound, err, "")
	} else if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(f, spec.MaxBytes+1))
	return data, errors.Join(err, checkSize(name, data), f.Close())
}

func checkSize(name string, data []byte) error {
	if len(data) > spec.MaxBytes {
		return fault.New(fault.Invalid, "%s has more than %d bytes", name, spec.MaxBytes)
	}
	return nil
}

func parseFile(name string, text []byte) *file {
	const maxDocuments = 100
	f, begin := &file{name: name, text: text}, 0
	for _, end := range append(regexp.MustCompile(`(?m)^---\s`).FindAllIndex(text, maxDocuments), []int{len(text)}) {
		before := bytes.Repeat([]byte("\n"), bytes.Count(text[:begin], []byte("\n")))
		if root := f.syntax.Parse(append(before, text[begin:end[0]]...)); root.Given() {
			f.roots = slices.Insert(f.roots, 0, node{root.Node, f, root.Line})
		}
		begin = end[0]
	}
	return f
}

// at returns the value of a key of a mapping.
func (n node) at(name string) node {
	if n.Node != nil && n.Kind == yaml.MappingNode {
		for pair := range slices.Chunk(n.Content, 2) {
			if pair[0].Value == name {
				return node{cmp.Or(pair[1].Alias, pair[1]), n.file, pair[0].Line}
			}
		}
	}
	return node{}
}

// items returns the elements of a list. Any other value is its own only element.
func (n node) items() (all []node) {
	switch {
	case n.Node == nil:
		return nil
	case n.Kind != yaml.SequenceNode:
		return []node{n}
	}
	for _, item := range n.Content {
		all = append(all, node{cmp.Or(item.Alias, item), n.file, item.Line})
	}
	return all
}

// places finds the line from which a value of the merged project has come.
type places struct {
	files     []*file // the named ones first, and then those that they refer to
	roots     []node  // of the named and included files; the one that wins comes first
	dir       string  // where paths start in the named files
	named     int
	variables types.Mapping
}

func (p *places) index(named []*file, dir string) {
	p.files, p.named, p.dir = named, len(named), dir
	for _, f := range slices.Backward(named) {
		p.include(f)
	}
}

func (p *places) include(f *file) {
	for _, root := range f.roots {
		if slices.Contains(p.roots, root) {
			return
		}
		p.roots = append(p.roots, root)
		for _, entry := range root.at("include").items() {
			for _, name := range slices.Backward(cmp.Or(entry.at("path"), entry).items()) {
				p.include(p.referred(name))
			}
		}
	}
}

// referred returns the file that a value names.
func (p *places) referred(by node) *file {
	name := p.text(by.Node)
	switch {
	case filepath.IsAbs(name):
	case slices.Contains(p.files[:p.named], by.file):
		name = filepath.Join(p.dir, name)
	default:
		name = filepath.Join(filepath.Dir(by.file.name), name)
	}
	if i := slices.IndexFunc(p.files, func(f *file) bool { return f.name == name }); i >= 0 {
		return p.files[i]
	}
	text, _ := readFile(name) // the library reports that
	p.files = append(p.files, parseFile(name, typed.Text(text)))
	return p.files[len(p.files)-1]
}

func (p *places) text(n *yaml.Node) string {
	s, _ := template.SubstituteWithOptions(n.Value, p.variables.Resolve, template.WithoutLogging) // likewise
	return s
}

// definitions appends those of a service in some documents, each followed by those that it extends.
func (p *places) definitions(all, roots []node, name string) []node {
	for _, root := range roots {
		service := root.at("services").at(name)
		if service.Node == nil || slices.Contains(all, service) {
			continue
		}
		all = append(all, service)
		if base, in := service.at("extends"), roots; base.Node != nil {
			if other := base.at("file"); other.Node != nil {
				in = p.referred(other).roots
			}
			all = p.definitions(all, in, p.text(cmp.Or(base.at("service"), base).Node))
		}
	}
	return all
}

// find returns the value that a key leads to, or else the last one on the way.
func (p *places) find(k key) node {
	starts := p.roots
	if len(k) >= 2 && k[0] == "services" {
		starts, k = p.definitions(nil, p.roots, k[1]), k[2:]
	}
	best, reached := node{file: p.files[0], line: 1}, -1
	for _, n := range starts {
		for depth := 0; n.Node != nil; depth++ {
			if depth > reached {
				best, reached = n, depth
			}
			if depth == len(k) {
				break
			}
			n = p.step(n, strings.Trim(k[depth], "[]"))
		}
	}
	return best
}

// step also finds a name in a list, because many keys of Compose take either a list or a mapping.
func (p *places) step(n node, name string) node {
	if n.Kind != yaml.SequenceNode {
		return n.at(name)
	}
	for _, item := range n.items() {
		for _, value := range append([]*yaml.Node{item.Node}, item.Content...) {
			for part := range strings.FieldsFuncSeq(p.text(value), func(r rune) bool { return r == ':' || r == '=' }) {
				if port, _, _ := strings.Cut(part, "/"); path.Clean(part) == name || port == name {
					return item
				}
			}
		}
	}
	return node{}
}

// search returns the first line outside comments that matches a pattern, or else the very first.
func (p *places) search(pattern string) node {
	if form, err := regexp.Compile(`(?m)^[^#\n]*` + pattern); err == nil {
		for _, f := range p.files {
			if at := form.FindIndex(f.text); at != nil {
				return node{file: f, line: 1 + bytes.Count(f.text[:at[0]], []byte("\n"))}
			}
		}
	}
	return node{file: p.files[0], line: 1}
}
