package main

import (
	"debug/elf"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/experiments/deb"
	"fermata/protocol/mustrun"
)

// shell runs a script at the top of the source tree, and returns its output.
func shell(t *testing.T, script string, args ...string) string {
	t.Helper()
	line := append([]string{"-euo", "pipefail", "-c", script, "bash"}, args...)
	out, err := deb.Output(t.Context(), source, "bash", line...)
	if err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return strings.TrimSpace(out)
}

func needPackages(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("builds the static binary, which takes too long for -short")
	}
	mustrun.Need(t, mustrun.Site)
}

// It takes about 1 minute.
func TestLong_Packages_HaveTheFilesOfMakeInstall(t *testing.T) {
	needPackages(t)
	root := t.TempDir()
	shell(t, `make package install DESTDIR="$1"`, root)
	// Each format has the zsh completion in one of the two places.
	const sorted = ` | grep -v /zsh/ | sort`
	want := shell(t, `find "$1" ! -type d -printf '/%P\n'`+sorted, root)
	for format, list := range map[string]string{
		"deb": `dpkg-deb --fsys-tarfile build/package/*.deb | tar -t | grep -v '/$' | cut -c 2-`,
		"rpm": `rpm --dbpath "$1" -qp --qf '[%{FILEMODES:perms} %{FILENAMES}\n]' build/package/*.rpm |
			grep -v ^d | cut -d ' ' -f 2`,
	} {
		if got := shell(t, list+sorted, t.TempDir()); got != want {
			t.Errorf("the %s package has\n%s\nwant\n%s", format, got, want)
		}
	}
	// An rpm package conflicts with others if it owns their directories with another mode.
	foreign := shell(t, `rpm --dbpath "$1" -qpl build/package/*.rpm | grep -v fermata || :`, t.TempDir())
	if foreign != "" {
		t.Errorf("the rpm package owns\n%s", foreign)
	}
	for _, name := range []string{
		"share/man/man1/fermata-cluster-start.1.gz", "share/bash-completion/completions/fermata",
		"lib/systemd/system/fermata-shutdown.service", "share/man/man1/fermata-node-leave.1.gz",
	} {
		if !slices.Contains(strings.Fields(want), "/usr/"+name) {
			t.Errorf("/usr/%s is not installed", name)
		}
	}
	for _, name := range []string{"usr/bin/fermata", "usr/lib/fermata/fermata-guest", "usr/lib/fermata/fermata-init"} {
		program, err := elf.Open(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		defer program.Close()
		if program.Section(".interp") != nil {
			t.Errorf("%s is not static", name)
		}
	}
}

func TestInstall_NamesTheBinaryWhereItIs(t *testing.T) {
	needPackages(t)
	root := t.TempDir()
	shell(t, `make install DESTDIR="$1" PREFIX=/opt/hpc/`, root)
	const outsideTheBundle = `grep -rIh bin/fermata "$1" | grep -v '/fermata-[0-9.]*/bin/fermata'`
	named := shell(t, outsideTheBundle+` | grep -oE '/[a-z/]*bin/fermata\b' | sort -u`, root)
	if named != "/opt/hpc/bin/fermata" {
		t.Errorf("units, hooks and documents name the binary as\n%s", named)
	}
	if left := shell(t, `make -s uninstall DESTDIR="$1" PREFIX=/opt/hpc; find "$1" ! -type d`, root); left != "" {
		t.Errorf("make uninstall has left\n%s", left)
	}
}
