package compose

import (
	"encoding/json"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/schema"
)

// shape is a part of a JSON schema.
type shape struct {
	Ref                           string            `json:"$ref"`
	Definitions                   map[string]*shape `json:"$defs"`
	Properties, PatternProperties map[string]*shape
	OneOf, AllOf, AnyOf           []*shape
	Items                         *shape
}

// A new release of the library may bring keys on which nobody has decided.
func TestRules_CoverTheSchema(t *testing.T) {
	var root shape
	if err := json.Unmarshal([]byte(schema.Schema), &root); err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{"services.*.storage_opt": true} // the schema allows any key there
	var walk func(s *shape, at string)
	walk = func(s *shape, at string) {
		if s == nil || at == "include" { // which the library has carried out
			return
		}
		for _, other := range slices.Concat(s.OneOf, s.AllOf, s.AnyOf, []*shape{root.Definitions[path.Base(s.Ref)]}) {
			walk(other, at)
		}
		walk(s.Items, at+".*")
		for _, below := range s.PatternProperties {
			walk(below, at+".*")
		}
		for name, below := range s.Properties {
			i := slices.IndexFunc(rules[at], func(r rule) bool { return slices.Contains(strings.Fields(r.keys), name) })
			if seen[at] = true; i < 0 {
				t.Errorf("%s.%s has no rule", at, name)
			} else if rules[at][i].treatment == honoured {
				walk(below, strings.TrimPrefix(at+"."+name, "."))
			}
		}
	}
	walk(&root, "")
	for at := range rules {
		if !seen[at] {
			t.Errorf("the schema has no %s", at)
		}
	}
}
