package setting

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// decoder walks the nodes of one file. The library's own decoder names no keys in its errors, reads
// 04000 as octal, and takes quadratic time to look for duplicate keys.
type decoder struct {
	Reader
	problems []string
	values   int // seen so far
}

// value is a node, and what its place in the file says about it.
type value struct {
	node *yaml.Node
	key  string // with the keys above it: etcd.leader_ttl
	as   string // the tag of its field
}

func (v value) below(key string, node *yaml.Node) value {
	return value{node: node, key: strings.TrimPrefix(v.key+"."+text.Clip(key, 60), ".")}
}

func (d *decoder) problem(v value, format string, args ...any) {
	where := strings.TrimSuffix(fmt.Sprintf("line %d: %s", v.node.Line, v.key), ": ")
	d.problems = append(d.problems, where+": "+fmt.Sprintf(format, args...))
}

// admits counts n more values, and reports whether decoding goes on.
func (d *decoder) admits(v value, n int) bool {
	if d.values <= maxValues && d.values+n > maxValues {
		d.problem(v, "the file has more than %d values", maxValues)
	}
	d.values += n
	return d.values <= maxValues && len(d.problems) <= maxProblems
}

func target(n *yaml.Node) *yaml.Node { return cmp.Or(n.Alias, n) }

func (d *decoder) decode(v value, into reflect.Value) {
	if v.node = target(v.node); !d.admits(v, 1) || isNull(v.node) {
		return
	}
	if own, ok := into.Addr().Interface().(yaml.Unmarshaler); ok {
		if err := own.UnmarshalYAML(v.node); err != nil {
			d.problem(v, "%v", err)
		}
		return
	}
	switch into.Kind() {
	case reflect.Pointer:
		into.Set(reflect.New(into.Type().Elem()))
		d.decode(v, into.Elem())
	case reflect.Struct:
		d.decodeStruct(v, into)
	case reflect.Map:
		into.Set(reflect.MakeMap(into.Type()))
		for _, e := range d.entries(v, nil) {
			element := reflect.New(into.Type().Elem()).Elem()
			d.decode(v.below(e.key.Value, e.node), element)
			into.SetMapIndex(reflect.ValueOf(e.key.Value).Convert(into.Type().Key()), element)
		}
	case reflect.Slice:
		d.decodeList(v, into)
	default:
		if err := d.decodeScalar(v, into); err != nil {
			d.problem(v, "%v", err)
		}
	}
}

// entry is a key of a mapping with its value.
type entry struct{ key, node *yaml.Node }

// entries returns the entries of a mapping, with those that it inherits through the merge key <<. heirs
// are the mappings that inherit from it.
func (d *decoder) entries(v value, heirs []*yaml.Node) []entry {
	if v.node.Kind != yaml.MappingNode || slices.Contains(heirs, v.node) {
		d.problem(v, "want keys with values, each as KEY: VALUE on a line of its own")
		return nil
	}
	var own, inherited []entry
	lines := map[string]int{}
	for pair := range slices.Chunk(v.node.Content, 2) {
		key, node := target(pair[0]), pair[1]
		switch {
		case !d.admits(v, 1+len(heirs)):
			return own
		case key.ShortTag() == "!!merge":
			sources := []*yaml.Node{node}
			if node.Kind == yaml.SequenceNode {
				sources = node.Content
			}
			for _, from := range sources {
				if d.admits(v, 1) {
					inherited = append(inherited, d.entries(value{node: target(from), key: v.key}, append(heirs, v.node))...)
				}
			}
		case lines[key.Value] != 0:
			d.problem(v.below(key.Value, key), "given twice, first on line %d", lines[key.Value])
		default:
			lines[key.Value], own = key.Line, append(own, entry{key, node})
		}
	}
	for _, e := range inherited {
		if lines[e.key.Value] == 0 {
			lines[e.key.Value], own = e.key.Line, append(own, e)
		}
	}
	return own
}

// field is a field of a struct, with its tag as.
type field struct {
	reflect.Value
	as string
}

// fieldsOf returns the fields of a struct by their keys.
func fieldsOf(s reflect.Value) map[string]field {
	fields := map[string]field{}
	for f, v := range s.Fields() {
		switch key, options, _ := strings.Cut(f.Tag.Get("yaml"), ","); {
		case options == "inline":
			maps.Copy(fields, fieldsOf(v))
		case f.IsExported() && key != "-":
			fields[cmp.Or(key, strings.ToLower(f.Name))] = field{v, f.Tag.Get("as")}
		}
	}
	return fields
}

func (d *decoder) decodeStruct(v value, into reflect.Value) {
	fields := fieldsOf(into)
	for _, e := range d.entries(v, nil) {
		f, known := fields[e.key.Value]
		if !known && len(d.problems) <= maxProblems {
			key, keys := text.Clip(e.key.Value, 60), slices.Sorted(maps.Keys(fields))
			advice := cmp.Or(text.DidYouMean(strings.ToLower(key), keys), "known: "+strings.Join(keys, ", "))
			d.problem(value{node: e.key, key: v.key}, "unknown key %q (%s)", key, advice)
		} else if known {
			child := v.below(e.key.Value, e.node)
			if child.as = f.as; endsIn(child.key, "_dir", "_file", "_paths") {
				child.as = asPath
			}
			d.decode(child, f.Value)
		}
	}
}

func (d *decoder) decodeList(v value, into reflect.Value) {
	items := v.node.Content
	if v.node.Kind != yaml.SequenceNode {
		if v.as != asHosts && strings.ContainsAny(v.node.Value, ", \t") {
			d.problem(v, "want a list: put brackets around it and commas between its elements, as in [a, b]")
			return
		}
		items = []*yaml.Node{v.node}
	}
	into.Set(reflect.MakeSlice(into.Type(), 0, 0))
	for i, item := range items {
		v := value{node: item, key: fmt.Sprintf("%s[%d]", v.key, i), as: v.as}
		element, before := reflect.New(into.Type().Elem()).Elem(), len(d.problems)
		if d.decode(v, element); len(d.problems) > before || isNull(target(item)) {
			continue
		}
		if v.as != asHosts || strings.HasPrefix(element.String(), "unix:") { // a path may have commas
			into.Set(reflect.Append(into, element))
			continue
		}
		hosts, err := typed.Hosts(element.String(), maxHosts)
		if err != nil {
			d.problem(v, "%v", err)
		}
		if d.admits(v, len(hosts)) {
			into.Set(reflect.AppendSlice(into, reflect.ValueOf(hosts)))
		}
	}
}
