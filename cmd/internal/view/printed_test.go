package view_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/view"
	"fermata/experiments/printed"
)

// jsonPaths returns the paths of all fields below a type, such as .guests.name.
func jsonPaths(prefix string, of reflect.Type) (paths []string) {
	for of.Kind() == reflect.Slice || of.Kind() == reflect.Pointer {
		of = of.Elem()
	}
	if of.Kind() != reflect.Struct {
		return nil
	}
	for _, f := range reflect.VisibleFields(of) {
		if f.IsExported() && !f.Anonymous {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			paths = append(append(paths, prefix+"."+name), jsonPaths(prefix+"."+name, f.Type)...)
		}
	}
	return paths
}

// TestPrinted_NamesOnlyFieldsThatExist guards the experiments, which would measure 0 for a field that is not printed.
func TestPrinted_NamesOnlyFieldsThatExist(t *testing.T) {
	for read, written := range map[reflect.Type]reflect.Type{
		reflect.TypeFor[printed.Checkpoints](): reflect.TypeFor[view.Checkpoints](),
		reflect.TypeFor[printed.Branches]():    reflect.TypeFor[view.Branches](),
		reflect.TypeFor[printed.Cluster]():     reflect.TypeFor[view.Cluster](),
		reflect.TypeFor[printed.Nodes]():       reflect.TypeFor[view.Nodes](),
		reflect.TypeFor[printed.Operations]():  reflect.TypeFor[view.Operations](),
		reflect.TypeFor[printed.Campaign]():    reflect.TypeFor[outcome.Campaign](),
		reflect.TypeFor[printed.Trial]():       reflect.TypeFor[outcome.Trial](),
		reflect.TypeFor[printed.Shrunk]():      reflect.TypeFor[outcome.Shrunk](),
	} {
		wanted, exist := jsonPaths("", read), jsonPaths("", written)
		if len(wanted) < 2 {
			t.Errorf("%s has only the fields %q", read, wanted)
		}
		for _, path := range wanted {
			if !slices.Contains(exist, path) {
				t.Errorf("%s has the field %s, but %s does not", read, path, written)
			}
		}
	}
}
