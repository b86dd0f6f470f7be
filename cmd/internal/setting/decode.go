package setting

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/internal/yamlwalk"
	"fermata/protocol/typed"
)

// value is a value in the file, with the tag as of its field.
type value struct {
	yamlwalk.Value
	as string
}

func (r Reader) decode(v value, into reflect.Value) {
	if !v.Given() || v.Null() {
		return
	}
	switch into.Kind() {
	case reflect.Pointer:
		into.Set(reflect.New(into.Type().Elem()))
		r.decode(v, into.Elem())
	case reflect.Struct:
		r.decodeStruct(v, into)
	case reflect.Map:
		into.Set(reflect.MakeMap(into.Type()))
		for _, e := range v.Entries() {
			element := reflect.New(into.Type().Elem()).Elem()
			r.decode(value{Value: e}, element)
			into.SetMapIndex(reflect.ValueOf(e.Key).Convert(into.Type().Key()), element)
		}
	case reflect.Slice:
		r.decodeList(v, into)
	default:
		if err := r.decodeScalar(v, into); err != nil {
			v.Problem("%v", err)
		}
	}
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

func (r Reader) decodeStruct(v value, into reflect.Value) {
	fields := fieldsOf(into)
	keys := slices.Sorted(maps.Keys(fields))
	for _, e := range v.Entries() {
		if f := fields[e.Key]; v.Knows(e, keys) {
			r.decode(value{e, f.as}, f.Value)
		}
	}
}

func (r Reader) decodeList(v value, into reflect.Value) {
	items := []yamlwalk.Value{v.Value}
	if v.Is(yaml.SequenceNode) {
		items = slices.DeleteFunc(v.Items(maxItems), yamlwalk.Value.Null)
	} else if v.as != asHosts && strings.ContainsAny(v.Node.Value, ", \t") {
		v.Problem("want a list: put brackets around it and commas between its elements, as in [a, b]")
		return
	}
	into.Set(reflect.MakeSlice(into.Type(), 0, 0))
	for _, item := range items {
		element := reflect.New(into.Type().Elem()).Elem()
		r.decode(value{item, v.as}, element)
		if v.as != asHosts || strings.HasPrefix(element.String(), "unix:") { // a path may have commas
			into.Set(reflect.Append(into, element))
			continue
		}
		hosts, err := typed.Hosts(element.String(), maxHosts)
		if err != nil {
			item.Problem("%v", err)
		}
		if into.Set(reflect.AppendSlice(into, reflect.ValueOf(hosts))); into.Len() > maxItems {
			v.Problem("has more than %d addresses", maxItems)
			return
		}
	}
}
