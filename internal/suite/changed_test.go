package main

import (
	"slices"
	"strings"
	"testing"
)

func TestChanged_FollowsEachKindOfDependence(t *testing.T) {
	enterModule(t, map[string]string{
		"lib/p.go":          "package p\n//go:embed all:pages *.sh\nvar files embed.FS",
		"lib/pages/a/b":     "",
		"lib/testdata/x.go": "package x",
		"app/p.go":          `package main; import _ "fermata/lib"`,
		"rig/p.go":          `package p; var line = []string{"go", "run", "fermata/app"}`,
		"e2e/p.go":          "package p",
		"e2e/p_test.go":     `package p; import _ "fermata/rig"`,
		"above/p.go":        `package p; import _ "fermata/e2e"`,
		"doc/p_test.go":     `package p; var a, b = "../docs/*.md", filepath.Join("..", "configs", name, "x")`,
		"docs/a.md":         "text",
		"configs/a/x":       "",
	})
	shell(t, "git branch base")
	for change, want := range map[string]string{
		"mkdir build; touch build/x docs/a.svg": "",
		"echo >>lib/p.go":                       "app e2e lib rig",
		"echo >>lib/p.go; " + commitAll:         "app e2e lib rig",
		"echo >>lib/pages/a/b":                  "app e2e lib rig",
		"touch 'lib/ä b.sh'":                    "app e2e lib rig",
		"rm -r lib":                             "app e2e rig",
		"echo >>lib/testdata/x.go":              "lib",
		"echo package p >lib/p_test.go":         "lib",
		"git mv docs/a.md a.md":                 "doc",
		"echo >>configs/a/x":                    "doc",
		"echo >>go.mod":                         "above app doc e2e lib rig",
	} {
		shell(t, "git reset -q --hard base; git clean -qfdx; "+change)
		now, err := readTree()
		must(t, err)
		files, err := changedSince("base")
		must(t, err)
		if got := strings.Join(now.affectedBy(files), " "); got != want {
			t.Errorf("%s: got %q, want %q", change, got, want)
		}
	}
	wantRun(t, "changed misspelt", false, "misspelt")
}

func TestChanged_InThisTree(t *testing.T) {
	own := ownTree(t)
	for _, c := range []struct{ file, affected, spared string }{
		{"nodeagent/member/new.go", "experiments/trials", "vmm/qemu"},
		{"experiments/guests/programs/src/init", "vmm/qemu", "imageio/pack"},
		{"docs/tutorial.md", "experiments/tutorial", "experiments/trials"},
		{"configs/agent.yaml", "cmd/fermata", "vmm/qemu"},
		{"configs/bundle/launcher.c", "experiments/bundle", "vmm/qemu"},
		{"CONTRIBUTING.md", "cmd/internal/house", "nodeagent"},
	} {
		if got := own.affectedBy([]string{c.file}); !slices.Contains(got, c.affected) || slices.Contains(got, c.spared) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
