package compat

import (
	"bytes"
	"encoding/json"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

func checkKeys(t *testing.T, release string) {
	needHistory(t)
	keys := func(dir string) facts {
		f := facts{}
		scope := compiled(t, dir, "fermata/cmd/internal/config")[0].Scope()
		for _, daemon := range []string{"Agent", "Coordinator"} {
			f.addKeys(strings.ToLower(daemon)+".yaml has ", scope.Lookup(daemon).Type())
		}
		return f
	}
	wantKept(t, keys(sourceOf(t, release)), keys(top))
}

// addKeys adds the YAML keys of a type, and those of the types in it.
func (f facts) addKeys(prefix string, of types.Type) {
	switch of := of.Underlying().(type) {
	case *types.Pointer:
		f.addKeys(prefix, of.Elem())
	case *types.Slice:
		f.addKeys(prefix, of.Elem())
	case *types.Struct:
		for i := range of.NumFields() {
			switch name, option, _ := strings.Cut(reflect.StructTag(of.Tag(i)).Get("yaml"), ","); {
			case option == "inline":
				f.addKeys(prefix, of.Field(i).Type())
			case name != "" && name != "-":
				f[prefix+name] = true
				f.addKeys(prefix+name+".", of.Field(i).Type())
			}
		}
	}
}

// optionalSetting matches the comment sign before a setting that a sample only suggests.
var optionalSetting = regexp.MustCompile(`(?m)^( *)# ( *(- )?[a-z_]+:( |$))`)

func TestSettings_SamplesAreRead(t *testing.T) { against(t, releases, checkSamples) }

func checkSamples(t *testing.T, release string) {
	needHistory(t, mustrun.NetNS)
	source, current := sourceOf(t, release), currentBinary(t)
	for _, daemon := range []string{"agent", "coordinator"} {
		sample, err := os.ReadFile(filepath.Join(source, "configs", daemon+".yaml"))
		must(t, err)
		// The sample's files must not be those of this machine, and a key has only one source.
		dir := t.TempDir()
		sample = regexp.MustCompile(`([ :\[])/`).ReplaceAll(sample, []byte("${1}"+dir+"/"))
		sample = regexp.MustCompile(`(?m)^# repository_key_command.*$`).ReplaceAll(sample, nil)
		for _, text := range [][]byte{sample, optionalSetting.ReplaceAll(sample, []byte("$1$2"))} {
			path := filepath.Join(dir, daemon+".yaml")
			must(t, os.WriteFile(path, text, 0o600))
			// Without the sample's files and peers, the checks that follow the first one fail.
			said, _ := exec.Command("unshare", "--net", current, daemon, "--config", path, "--check", "-o", "json").Output()
			var report struct {
				Checks []struct{ Name, Status, Found string }
			}
			must(t, json.Unmarshal(said, &report))
			if first := report.Checks[0]; first.Name != "settings" || first.Status != "ok" {
				t.Errorf("%s.yaml of %s: %+v", daemon, release, first)
			}
		}
	}
}

func TestSpecifications_AreRead(t *testing.T) { against(t, releases, checkSpecifications) }

func checkSpecifications(t *testing.T, release string) {
	needHistory(t)
	source, current := sourceOf(t, release), currentBinary(t)
	// The files *.canonical have the form in which etcd and checkpoints store a specification.
	for _, path := range slices.Concat(
		filesOf(t, source, "configs/*.yaml"), filesOf(t, source, "coordinator/spec/testdata/good/*"),
	) {
		text, err := os.ReadFile(path)
		must(t, err)
		if !bytes.Contains(text, []byte("\nguests:")) {
			continue
		}
		if said, err := exec.Command(current, "cluster", "check", "-f", path).CombinedOutput(); err != nil {
			t.Errorf("%s of %s: %v\n%s", filepath.Base(path), release, err, said)
		}
	}
}

// A campaign that is resumed after an upgrade must draw the same plans.
func checkPlans(t *testing.T, release string) {
	needHistory(t)
	type checked struct {
		First []struct{ Faults []string } `json:"first_plans"`
	}
	old, current := binaryOf(t, release), currentBinary(t)
	for _, path := range filesOf(t, sourceOf(t, release), "configs/campaigns/*.yaml") {
		plans := func(binary string) (d checked) {
			must(t, json.Unmarshal(output(t, "", binary, "campaign", "check", path, "-o", "json"), &d))
			return d
		}
		if was, is := plans(old), plans(current); len(was.First) == 0 || !reflect.DeepEqual(was, is) {
			t.Errorf("%s had the plans %v, and has %v", filepath.Base(path), was, is)
		}
	}
}

// The tests of cmd/fermata keep these files equal to the output of the program.
func TestJSON_GoldenFieldsAreKept(t *testing.T) { against(t, releases, checkJSON) }

func checkJSON(t *testing.T, release string) {
	needHistory(t)
	fields := func(dir string) facts {
		f := facts{}
		for _, path := range filesOf(t, dir, "cmd/fermata/testdata/*.json") {
			text, err := os.ReadFile(path)
			must(t, err)
			f.addJSON(t, filepath.Base(path)+" has ", text)
		}
		return f
	}
	wantKept(t, fields(sourceOf(t, release)), fields(top))
}

func filesOf(t *testing.T, dir, pattern string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, pattern))
	if len(paths) == 0 {
		t.Fatalf("%s has no %s (%v)", dir, pattern, err)
	}
	return paths
}

// addJSON adds the fields of a document with their types.
func (f facts) addJSON(t *testing.T, path string, text json.RawMessage) {
	t.Helper()
	text = bytes.TrimSpace(text)
	if !json.Valid(text) {
		t.Fatalf("%s: not JSON: %q", path, text)
	}
	f[path] = true
	switch text[0] {
	case '{':
		var object map[string]json.RawMessage
		must(t, json.Unmarshal(text, &object))
		for key, value := range object {
			f.addJSON(t, path+"."+key, value)
		}
	case '[':
		var list []json.RawMessage
		must(t, json.Unmarshal(text, &list))
		f[path+" as a list"] = true
		for _, value := range list {
			f.addJSON(t, path+"[]", value)
		}
	case '"':
		f[path+" as a string"] = true
	case 't', 'f':
		f[path+" as a boolean"] = true
	case 'n':
	default:
		f[path+" as a number"] = true
	}
}
