package typed_test

import (
	"bytes"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/typed"
)

// withOddBlanks turns _ into a no-break space, ^ into an ideographic one, and % into one without width.
func withOddBlanks(s string) string {
	return strings.NewReplacer("_", "\u00a0", "^", "\u3000", "%", "\u200b").Replace(s)
}

func TestYAML_RepairsOnlyTheIndentationOfLongValues(t *testing.T) {
	for _, c := range [][2]string{
		{"a:_|_\n  b_: c,_d_\n  ^e%\n\n  _\nf:_g\n", "a: | \n  b_: c,_d_\n  ^e%\n\n  _\nf: g\n"},
		{"a: |\n  ^b\n  c_\n", "a: |\n  ^b\n  c_\n"},
		{"a: >-_#_x\r\n\r\n  b_\r\nc:_d\r\n", "a: >- #_x\r\n\r\n  b_\r\nc: d\r\n"},
		{"a:\n__b: |\n_ _ c_:\n%_____d\n__e:_f\n", "a:\n  b: |\n    c_:\n     d\n  e: f\n"},
		{"- a: &x !!str |+\n    b_\n  c:_d\n- |\n _e_\n-_f\n", "- a: &x !!str |+\n    b_\n  c: d\n- |\n _e_\n- f\n"},
		{"- a: |1\n   __b\n   c_\n  d:_e\n", "- a: |1\n   __b\n   c_\n  d: e\n"},
		{"\"a: b\":\n  |\n ^c_\nd:_e\n", "\"a: b\":\n  |\n ^c_\nd: e\n"},
		{"a: |\nb:_c\n", "a: |\nb: c\n"},
		{"a: |\n  b: |\n    c\n  d:_'e\nf:_'g'\n", "a: |\n  b: |\n    c\n  d:_'e\nf: 'g'\n"},
		{"a: # b: |\n  c:_d\n# e: |\n  f:_g |\n  h:_i\n", "a: # b: |\n  c: d\n# e: |\n  f: g |\n  h: i\n"},
		{"a:_\"b_: \\\"\n__c,_d_\"_\ne:_'f''\n  g_: |'\nh:_i", "a: \"b_: \\\"\n  c,_d_\" \ne: 'f''\n  g_: |'\nh: i"},
	} {
		got, want := typed.YAML([]byte(withOddBlanks(c[0]))), withOddBlanks(c[1])
		if string(got) != want {
			t.Errorf("%q: got %q, want %q", c[0], got, want)
		}
		if err := yaml.Unmarshal(got, new(yaml.Node)); err != nil {
			t.Errorf("%q: %v", c[0], err)
		}
		if again := typed.YAML(got); !bytes.Equal(again, got) { // the specification in a campaign is read twice
			t.Errorf("%q: the second time gives %q", c[0], again)
		}
	}
}

// FuzzYAML_KeepsBlockScalars also shows that no text makes YAML panic.
func FuzzYAML_KeepsBlockScalars(f *testing.F) {
	f.Add(withOddBlanks("^a_: |\n_- 'b_\n\n%#_\"c\ufeff"))
	f.Fuzz(func(t *testing.T, text string) {
		typed.YAML([]byte(text))
		if strings.ContainsAny(text, "\r\u0085\u2028\u2029") {
			return
		}
		file := "a:\n- b: |2\n    " + strings.ReplaceAll(text, "\n", "\n    ") + "\n  c: d\n"
		if got := typed.YAML([]byte(file)); string(got) != file {
			t.Errorf("%q has become %q", file, got)
		}
	})
}
