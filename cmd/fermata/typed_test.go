package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/operatortest"
	"fermata/cmd/internal/view"
)

func TestClusterCheck_PrintsWhatCreateWouldSend(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("HOME", dir)
	check := func(text, format string) string {
		if err := os.WriteFile(filepath.Join(dir, "c.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return succeeds(t, nil, "cluster", "check", "--file=~/c.yaml", "-o", format)
	}
	const typed = "name: c\nguests: [{name: 'cn[01-02]', memory: 4G, kernel: k}]"
	full := check(typed, "table")
	for _, want := range []string{"name: cn02", "memory: 4GiB", "kernel: " + dir + "/k"} {
		if !strings.Contains(full, want) {
			t.Errorf("no %q in:\n%s", want, full)
		}
	}
	if again := check(check(typed, "json"), "yaml"); again != full {
		t.Errorf("the JSON form means:\n%s", again)
	}
}

func TestConsole_KeepsEscapeSequencesOnlyOnRequest(t *testing.T) {
	server := operatortest.New(t)
	for flag, want := range map[string]bool{"--follow=no": false, "--raw": true, "--offset=0": true} {
		if got := succeeds(t, server, "cluster", "console", "demo", "a", flag); strings.Contains(got, "\x1b") != want {
			t.Errorf("%s: got %q", flag, got)
		}
	}
}

func TestRestart_ExpandsRangesOfNodes(t *testing.T) {
	r := fermata(t, operatortest.New(t), "restart", "demo", "--on", "node[1-3],node2")
	if !strings.Contains(r.stderr, "node2: the node is listed twice") {
		t.Errorf("stderr %q", r.stderr)
	}
}

func TestClusterCheck_WarnsOfFilesThatImageAddRefuses(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv("FERMATA_REPOSITORY", filepath.Join(dir, "repo"))
	for name, content := range map[string]string{
		"page":   "<html>404</html>",
		"c.yaml": "{name: c, guests: [{name: g, memory: 1G, kernel: page, disks: [{name: d, path: page, format: raw}]}]}",
	} {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if r := fermata(t, nil, "cluster", "check", "-f", "c.yaml"); strings.Count(r.stderr, "an HTML page") != 2 {
		t.Errorf("stderr %q", r.stderr)
	}
	succeeds(t, nil, "repo", "create", "repo")
	exitsWith(t, 2, "image add x page --format raw", "an HTML page")
	document[view.BaseImage](t, "image", "add", "x", "page", "--format", "raw", "--force")
}
