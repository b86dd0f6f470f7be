package spec_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"fermata/coordinator/spec"
)

// reference is the document that lists all keys.
const reference = "../../docs/specification.md"

// minimal has every mapping of a specification, with only the required keys. %[1]s to %[12]s stand
// for further keys in each of them.
const minimal = `
name: c
networks: [{name: lan %[2]s}]
guests:
  - name: g
    memory: 64MiB
    disks: [{name: root, path: /root.img, format: raw %[4]s}]
    nics: [{network: lan %[5]s}]
    excluded_memory: [{start: 0x1000, size: 4KiB %[6]s}]
    guest_agent: true
    hooks: {after: [sync] %[12]s}
    %[3]s
placement: {policy: spread %[7]s}
policies: {outside: drop %[8]s, checkpoint: {every: 5m, keep: {last: 1 %[10]s} %[9]s}, recovery: {mode: ask %[11]s}}
%[1]s
`

// sections are the headings of the reference that list keys. Each is followed by the path of its
// mapping in the canonical form of minimal.
var sections = []struct{ heading, path string }{
	{"Top level", ""},
	{"Networks", "networks"},
	{"Guests", "guests"},
	{"Disks", "guests disks"},
	{"Network cards", "guests nics"},
	{"Excluded memory", "guests excluded_memory"},
	{"Placement", "placement"},
	{"Policies", "policies"},
	{"Regular checkpoints", "policies checkpoint"},
	{"Checkpoints to keep", "policies checkpoint keep"},
	{"Recovery", "policies recovery"},
	{"Hooks", "guests hooks"},
}

// documented is an entry of the reference, such as "- `mtu` (576 to 9216, default `1500`): …".
var documented = regexp.MustCompile("(?m)^- `([a-z_]+)` \\(([^)]*)\\)")

// section returns the text below a heading of the reference.
func section(t *testing.T, heading string) string {
	t.Helper()
	_, text, found := strings.Cut(string(read(t, reference)), "\n## "+heading+"\n")
	if !found {
		t.Fatalf("%s has no heading %q", reference, heading)
	}
	text, _, _ = strings.Cut(text, "\n## ")
	return text
}

// TestReference_ListsEveryKey compares the keys of the reference with those that the decoder
// knows. It names them when it meets an unknown key.
func TestReference_ListsEveryKey(t *testing.T) {
	for i, s := range sections {
		further := make([]any, len(sections))
		for j := range further {
			further[j] = ""
		}
		further[i] = ", nonsense: 1"
		if s.heading == "Top level" || s.heading == "Guests" {
			further[i] = "nonsense: 1"
		}
		_, err := spec.Decode("c", fmt.Appendf(nil, minimal, further...))
		known := regexp.MustCompile(`unknown key "nonsense" \(known: (.*)\)`).FindStringSubmatch(fmt.Sprint(err))
		if known == nil {
			t.Fatalf("%s: no list of known keys in: %v", s.heading, err)
		}
		want := strings.Split(known[1], ", ")
		var got []string
		for _, m := range documented.FindAllStringSubmatch(section(t, s.heading), -1) {
			got = append(got, m[1])
		}
		slices.Sort(want)
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s, %q lists the keys %v, but the decoder knows %v", reference, s.heading, got, want)
		}
	}
}

// TestReference_NamesTheDefaults compares the defaults of the reference with what the decoder
// fills in.
func TestReference_NamesTheDefaults(t *testing.T) {
	none := make([]any, len(sections))
	for i := range none {
		none[i] = ""
	}
	out, err := decode(t, fmt.Sprintf(minimal, none...)).Encode()
	if err != nil {
		t.Fatal(err)
	}
	var canonical map[string]any
	if err := yaml.Unmarshal(out, &canonical); err != nil {
		t.Fatal(err)
	}
	stated := regexp.MustCompile("default `([^`]+)`$")
	compared := 0
	for _, s := range sections {
		values := canonical
		for _, key := range strings.Fields(s.path) {
			switch v := values[key].(type) {
			case []any:
				values = v[0].(map[string]any)
			case map[string]any:
				values = v
			}
		}
		for _, m := range documented.FindAllStringSubmatch(section(t, s.heading), -1) {
			said := stated.FindStringSubmatch(m[2])
			value, filled := values[m[1]]
			if said == nil || !filled || m[1] == "guest_agent" { // the canonical form omits some defaults, and hooks need an agent
				continue
			}
			compared++
			if got := fmt.Sprint(value); got != said[1] {
				t.Errorf("%s, %q: the default of %s is %s, not %s", reference, s.heading, m[1], got, said[1])
			}
		}
	}
	if compared < 8 {
		t.Errorf("only %d defaults were compared", compared)
	}
}

// TestReference_ExampleIsValid decodes the example of the reference.
func TestReference_ExampleIsValid(t *testing.T) {
	_, example, _ := strings.Cut(string(read(t, reference)), "```yaml\n")
	example, _, found := strings.Cut(example, "```")
	if !found {
		t.Fatalf("%s has no example", reference)
	}
	if got := len(decode(t, example).Guests); got != 4 {
		t.Errorf("the example has %d guests, want 4", got)
	}
}
