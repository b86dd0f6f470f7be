package house

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/config"
)

// TestSettings_ListsEveryKey compares docs/settings.md with the keys that the daemons decode.
func TestSettings_ListsEveryKey(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root(t), "docs", "settings.md"))
	if err != nil {
		t.Fatal(err)
	}
	shared := listedKeys(t, string(text), "Both daemons")
	for file, settings := range map[string]reflect.Type{
		"agent.yaml":       reflect.TypeFor[config.Agent](),
		"coordinator.yaml": reflect.TypeFor[config.Coordinator](),
	} {
		listed := slices.Concat(shared, listedKeys(t, string(text), file))
		known := keysOf(settings, "")
		for _, key := range known {
			if !slices.Contains(listed, key) {
				t.Errorf("docs/settings.md lacks %s of %s\n\tinstead: add \"- `%[1]s` (default): Meaning.\"", key, file)
			}
		}
		for _, key := range listed {
			if !slices.Contains(known, key) {
				t.Errorf("docs/settings.md lists %s, which %s does not have", key, file)
			}
		}
	}
}

// listedKeys returns the keys of the entries below a heading. An entry names them before its colon,
// each perhaps with a default in parentheses.
func listedKeys(t *testing.T, page, heading string) (keys []string) {
	t.Helper()
	_, section, found := strings.Cut(page, "\n## "+heading+"\n")
	if !found {
		t.Fatalf("docs/settings.md has no heading %q", heading)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	section = regexp.MustCompile(`\([^)]*\)`).ReplaceAllString(section, "")
	for _, entry := range regexp.MustCompile(`(?m)^- [^:]*:`).FindAllString(section, -1) {
		for _, key := range inlineCode.FindAllString(entry, -1) {
			keys = append(keys, strings.Trim(key, "`"))
		}
	}
	return keys
}

// keysOf returns the YAML keys of a struct. It joins nested keys with dots.
func keysOf(settings reflect.Type, prefix string) (keys []string) {
	for i := range settings.NumField() {
		field := settings.Field(i)
		name, option, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		value := field.Type
		for value.Kind() == reflect.Pointer || value.Kind() == reflect.Slice {
			value = value.Elem()
		}
		switch {
		case !field.IsExported(), name == "-":
		case option == "inline":
			keys = append(keys, keysOf(value, prefix)...)
		case value.Kind() == reflect.Struct:
			keys = append(keys, keysOf(value, prefix+name+".")...)
		default:
			keys = append(keys, prefix+name)
		}
	}
	return keys
}
