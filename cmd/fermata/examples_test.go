package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/container/site"
	"fermata/coordinator/spec"
	"fermata/protocol/injection"
)

var yamlBlock = regexp.MustCompile("(?s)```yaml\n(.*?)```")

// TestDocuments_ExamplesAreValid gives each YAML block of the guides to the readers of the program.
func TestDocuments_ExamplesAreValid(t *testing.T) {
	found := 0
	for name, text := range pagesIn(t, "../../docs") {
		for _, block := range yamlBlock.FindAllStringSubmatch(text, -1) {
			found++
			if err := readExample(t.TempDir(), block[1]); err != nil {
				t.Errorf("docs/%s has an example that no reader accepts:\n%s\n%v", name, block[1], err)
			}
		}
	}
	if found == 0 {
		t.Error("the guides have no YAML block, so this test checks nothing")
	}
}

// readExample returns nil if text is a file of any kind, or a part of a specification. All readers refuse unknown keys,
// so a mistake does not pass for another kind.
func readExample(dir, text string) error {
	path := filepath.Join(dir, "example.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		return err
	}
	readSpec := func(text string) error {
		_, _, err := spec.Read(path, []byte(text), spec.Origin{Dir: dir, Getenv: os.Getenv})
		return err
	}
	rest := "name: sim\nguests:\n  - name: g1\n    memory: 1GiB\n    kernel: /boot/vmlinuz\n"
	if strings.Contains(text, "name: lan") {
		rest += "    nics: [{network: lan}]\n"
	}
	var refusals error
	for kind, err := range map[string]error{
		"agent.yaml":              config.Read(path, new(config.Agent)),
		"coordinator.yaml":        config.Read(path, new(config.Coordinator)),
		"containers.yaml":         config.Read(path, new(site.Settings)),
		"a campaign":              readCampaign(scenario.Source{Path: path, Dir: dir, Text: text}),
		"keys of a campaign":      readCampaign(scenario.Source{Path: path, Dir: dir, Text: text + "checks: [{host: x}]"}),
		"a specification":         readSpec(text),
		"keys of a specification": readSpec(text + rest),
		"keys of a guest":         readSpec(rest + strings.ReplaceAll("\n"+text, "\n", "\n    ")),
	} {
		if err == nil {
			return nil
		}
		refusals = errors.Join(refusals, fmt.Errorf("as %s: %w", kind, err))
	}
	return refusals
}

func readCampaign(src scenario.Source) error {
	f, err := scenario.Parse(src)
	if err == nil && f.HasSpec() && !strings.Contains(src.Text, "spec: docker-compose.yml") { // that is the reader's own
		_, _, err = f.ReadSpec(os.Getenv)
	}
	return err
}

func TestReadExample_FindsMistakes(t *testing.T) {
	for _, tc := range []struct{ text, right, wrong string }{
		{"tier: {dir: /t, size_mib: 64}\n", "size_mib", "size"},
		{"networks: [{name: lan, gateway: true}]\n", "true", "perhaps"},
		{"disks: [{name: d, size: 1GiB}]\n", "1GiB", "1GB"},
		{"checkpoint: sim@2\nplans: [{faults: [{kind: drop, for: 1s}]}]\nchecks: [{run: ls}]\n", "drop", "lose"},
	} {
		if err := readExample(t.TempDir(), tc.text); err != nil {
			t.Errorf("%q: %v", tc.text, err)
		}
		if readExample(t.TempDir(), strings.Replace(tc.text, tc.right, tc.wrong, 1)) == nil {
			t.Errorf("%q is also accepted with %s", tc.text, tc.wrong)
		}
	}
}

func TestDocuments_ListEveryFault(t *testing.T) {
	page := pagesIn(t, "../../docs")["fault-injection.md"]
	for _, kind := range injection.Kinds() {
		if !strings.Contains(page, "\n| `"+kind.Name+"` |") {
			t.Errorf("docs/fault-injection.md has no row for %s", kind.Name)
		}
		for _, key := range append(kind.Needs, kind.Takes...) {
			if !regexp.MustCompile("`--" + key + "[ `]").MatchString(page) {
				t.Errorf("docs/fault-injection.md lacks --%s of %s", key, kind.Name)
			}
		}
	}
}
