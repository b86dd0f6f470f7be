package setting_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/setting"
	"fermata/protocol/fault"
)

func read[T any](t *testing.T, r setting.Reader, text string) (into T, err error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "f.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return into, r.Read(path, &into)
}

func TestRead_TypedValuesOfAnAgent(t *testing.T) {
	got, err := read[config.Agent](t, setting.Reader{}, "\ufeffname:\u00a0007\r\nstate_dir: /s\u00a0\r\n"+`
memory_mib: 64G
agent_mib: 04000
storage: {mib_per_s: 1GiB/s, direct: True}
plaintext: yes
drain_budget: 2 sec
coordinators: head[1-2]:7410, [::1]:7410
allowed_paths: []
job_bridges: lan
bridges: {lan: br0}
qemu:
---
`)
	want := config.Agent{
		Name: "007", StateDir: "/s", MemoryMiB: 65536, AgentMiB: 4000, Plaintext: true, DrainBudget: 2 * time.Second,
		Coordinators: []string{"head1:7410", "head2:7410", "[::1]:7410"}, AllowedPaths: []config.Path{},
		JobBridges: []string{"lan"}, Bridges: map[string]string{"lan": "br0"},
	}
	want.Storage.MiBPerS, want.Storage.Direct = 1024, new(true)
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Error(err, diff)
	}
}

func TestRead_AliasesAndMergedKeys(t *testing.T) {
	got, err := read[config.Coordinator](t, setting.Reader{}, `
job_expiry: &long 30d
etcd: {compact_after: *long}
fence: &run {command: [/bin/off, "$NODE"], timeout: 1:30:00}
on_event: [{timeout: 5s, <<: *run}]
`)
	if err != nil {
		t.Fatal(err)
	}
	if want := "720h0m0s {[/bin/off $NODE] 5s}"; fmt.Sprint(got.Etcd.CompactAfter, got.OnEvent[0].Command) != want {
		t.Errorf("got %+v, want %s", got, want)
	}
}

func TestRead_NamesLineKeyAndValidForm(t *testing.T) {
	for text, want := range map[string]string{
		"\nmemory_mib: 1.5":          `f.yaml:2: memory_mib: "1.5" is not a size (such as 160MiB`,
		"drain_budget: 90":           `f.yaml:1: drain_budget: "90" is not a duration; add a unit`,
		"storage:\n  direct: maybe":  `f.yaml:2: storage.direct: "maybe" is not true or false`,
		"state-dir: /s":              `unknown key "state-dir" (did you mean state_dir?)`,
		"state_dir: ~/state":         `state_dir: "~/state" has "~", which is not expanded`,
		"repository: /a/$USER/repo":  `repository: "/a/$USER/repo" has "$USER"`,
		"tier: {dir: /l/$HOSTNAME}":  `tier.dir: "/l/$HOSTNAME" has "$HOSTNAME"`,
		"allowed_paths: [/a, $HOME]": `allowed_paths[1]: "$HOME"`,
		"allowed_paths: /a, /b":      "allowed_paths: want a list",
		"memory_dir: “/dev/shm”":     "typographic",
		"name: a\n---\nname: b":      "f.yaml:2: a second document",
		"name: a\nname: b":           "f.yaml:2: name: given twice",
		"storage: &s {<<: *s}":       "f.yaml:1: the alias *s is inside",
		"storage: fast":              "storage: want keys with values",
		"coordinators: h[1-9999]:1":  "more than 1024",
	} {
		_, err := read[config.Agent](t, setting.Reader{}, text)
		if fault.ClassOf(err) != fault.Invalid || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestRead_ExpandsPathsIfItHasAnEnvironment(t *testing.T) {
	got, err := read[config.Agent](t, setting.Reader{Getenv: func(string) string { return "/home/u" }}, "ca: ~/ca.crt")
	if err != nil || got.CA != "/home/u/ca.crt" {
		t.Errorf("got %q, %v", got.CA, err)
	}
}

func TestRead_CommentsAloneAreEmpty(t *testing.T) {
	for _, text := range []string{"", "# nothing\n", "\ufeff---\r\n# nothing\r\n"} {
		if got, err := read[config.Agent](t, setting.Reader{}, text); err != nil || !cmp.Equal(got, config.Agent{}) {
			t.Errorf("%q: got %+v, %v", text, got, err)
		}
	}
}

func TestRead_BoundsWorkAndMessage(t *testing.T) {
	var different, bomb strings.Builder
	for i := range 90_000 {
		fmt.Fprintf(&different, "k%d: x\n", i)
	}
	bomb.WriteString("a0: &a0 {name: x}\n")
	for i := range 60 {
		fmt.Fprintf(&bomb, "a%d: &a%[1]d {<<: [*a%d, *a%[2]d]}\n", i+1, i)
	}
	for _, text := range []string{strings.Repeat("name: x\n", 20_000), different.String(), bomb.String() + "<<: *a60"} {
		if _, err := read[config.Agent](t, setting.Reader{}, text); err == nil || len(err.Error()) > 32<<10 {
			t.Errorf("%.20q: error of %d bytes", text, len(fmt.Sprint(err)))
		}
	}
}
