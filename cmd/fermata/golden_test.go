package main

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/operatortest"
	"fermata/cmd/internal/render"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// result is the exit status and the output of a command.
type result struct {
	status         int
	stdout, stderr string
}

// fermata runs a command line. If server is not nil, it is the coordinator.
func fermata(t *testing.T, server *operatortest.Server, args ...string) result {
	t.Helper()
	if server != nil {
		args = append(server.Flags(), args...)
	}
	var stdout, stderr bytes.Buffer
	status := app.Main(run, args, &stdout, &stderr)
	return result{status, stdout.String(), stderr.String()}
}

// startNotice is the notice that "cluster start demo" prints about the checkpoints of operatortest.
const startNotice = "fermata: the guests boot from scratch; to continue from the newest checkpoint, demo@10, use \"fermata restart demo\" instead\n"

// deleteNotice is the warning that "cluster delete demo" prints about the leftover of operatortest.
const deleteNotice = "fermata: warning: these guests may still run, and nothing ends them now: a on node3; " +
	"power their nodes off\n"

// succeeds runs a command line that must succeed, and returns its standard output.
func succeeds(t *testing.T, server *operatortest.Server, args ...string) string {
	t.Helper()
	r := fermata(t, server, args...)
	if r.status != 0 || strings.NewReplacer(startNotice, "", deleteNotice, "").Replace(r.stderr) != "" {
		t.Fatalf("fermata %s: status %d, stderr %q", strings.Join(args, " "), r.status, r.stderr)
	}
	return r.stdout
}

// TestOutput_Golden compares the output of commands, in every format, with golden files.
func TestOutput_Golden(t *testing.T) {
	server := operatortest.New(t)
	for name, args := range map[string][]string{
		"cluster-list":            {"cluster", "list"},
		"cluster-show":            {"cluster", "show", "demo"},
		"cluster-show-broken":     {"cluster", "show", "other"},
		"cluster-start":           {"cluster", "start", "demo", "--on", "a=node1"},
		"cluster-stop":            {"cluster", "stop", "demo"},
		"cluster-policy-show":     {"cluster", "policy", "show", "demo"},
		"cluster-policy-set":      {"cluster", "policy", "set", "demo", "--every", "5m", "--keep-daily", "0", "--keep-weekly", "2"},
		"cluster-delete":          {"cluster", "delete", "demo"},
		"down":                    {"down", "demo", "--force"},
		"down-dry-run":            {"down", "demo", "--delete-checkpoints", "--dry-run"},
		"checkpoint":              {"checkpoint", "demo", "--label", "x"},
		"checkpoints-list":        {"checkpoints", "list"},
		"checkpoints-list-one":    {"checkpoints", "list", "other"},
		"checkpoints-show":        {"checkpoints", "show", "demo@1"},
		"checkpoints-discard":     {"checkpoints", "show", "demo@10"},
		"checkpoints-damaged":     {"checkpoints", "show", "other@9"},
		"checkpoints-verify":      {"checkpoints", "verify", "demo@1"},
		"checkpoints-delete":      {"checkpoints", "delete", "demo@1"},
		"restart":                 {"restart", "demo"},
		"restart-dry-run":         {"restart", "demo", "--dry-run", "--from", "2"},
		"branch":                  {"branch", "demo@1", "--as", "trial", "--count", "2"},
		"rollback":                {"rollback", "demo", "--from", "demo@1"},
		"cluster-policy-recovery": {"cluster", "policy", "set", "demo", "--recovery", "auto", "--attempts", "5", "--recover-on", "node-lost"},
		"checkpoint-begun":        {"checkpoint", "demo", "--wait=false"},
		"events":                  {"events"},
		"operations-list":         {"operations", "list"},
		"operations-show":         {"operations", "show", "recovery-a"},
		"inject":                  {"inject", "demo", "partition", "--guests", "a", "--guests", "c", "--for", "1 min"},
		"inject-wait":             {"inject", "demo", "reset", "--guests", "a", "--wait"},
		"inject-list":             {"inject", "list", "demo"},
		"inject-clear":            {"inject", "clear", "demo", "split"},
		"node-cordon":             {"node", "cordon", "node1", "--reason", "fan"},
		"node-list":               {"node", "list"},
		"node-show":               {"node", "show", "node1"},
	} {
		for _, format := range render.FormatNames() {
			t.Run(name+"/"+format, func(t *testing.T) {
				golden(t, name+"."+format, succeeds(t, server, append(args, "-o", format)...))
			})
		}
	}
}

func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("the output differs from %s (-want +got); if every change is intended, run the test with -update:\n%s", path, diff)
	}
}
