package main_test

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"fermata/experiments/deb"
	"fermata/experiments/internal/bundle"
	"fermata/internal/bundled"
	"fermata/protocol/mustrun"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// output runs a program that must succeed.
func output(t *testing.T, name string, args ...string) string {
	t.Helper()
	said, err := deb.Output(t.Context(), "", name, args...)
	must(t, err)
	return said
}

func read(t *testing.T, path ...string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(path...))
	must(t, err)
	return string(content)
}

// TestLong_Bundle unpacks the archive as a user would, and checks all that needs no guest. It takes about 1 minute.
func TestLong_Bundle(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.QEMU)
	dir := filepath.Join(t.TempDir(), "a b")
	archive, err := bundle.Options{}.Archive(t.Context(), dir)
	must(t, err)
	output(t, "tar", "xf", archive, "-C", dir)
	top := strings.TrimSuffix(archive, "-linux-x86_64.tar.gz")
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 2 {
		t.Errorf("want only the archive and its directory, got %v (%v)", entries, err)
	}
	t.Run("licences", func(t *testing.T) { checkLicences(t, top) })
	t.Run("QEMU", func(t *testing.T) { checkQEMU(t, top) })
	t.Run("mke2fs", func(t *testing.T) { checkMakeFS(t, top) })
	for _, m := range moduleSystems {
		t.Run(m.packages[0], func(t *testing.T) { m.check(t, top) })
	}
}

// rows returns the fields of a list without its heading.
func rows(t *testing.T, path ...string) (all [][]string) {
	t.Helper()
	for line := range strings.Lines(read(t, path...)) {
		all = append(all, strings.Fields(line))
	}
	return all[1:]
}

func checkLicences(t *testing.T, top string) {
	dir := filepath.Join(top, "share", "licences")
	var sources []string
	for _, row := range rows(t, dir, "debian.tsv") {
		if sources = append(sources, row[2]); len(row) != 4 || read(t, dir, "debian", row[0], "copyright") == "" {
			t.Errorf("%q lacks a field or its licence", row)
		}
	}
	// The kernel's package is only signed; it names linux as what it was built with.
	for _, want := range []string{"qemu", "seabios", "edk2", "linux", "busybox", "e2fsprogs", "glibc", "gcc-12"} {
		if !slices.Contains(sources, want) {
			t.Errorf("the sources lack %s: %s", want, sources)
		}
	}
	if !strings.Contains(read(t, dir, "common-licenses", "GPL-2"), "GNU GENERAL PUBLIC LICENSE") {
		t.Error("the GPL is missing")
	}

	listed, linked := rows(t, dir, "go.tsv"), 0
	for line := range strings.Lines(output(t, "go", "version", "-m", top)) {
		if f := strings.Fields(line); f[0] == "dep" {
			linked++
			files, _ := os.ReadDir(filepath.Join(dir, "go", f[1]))
			if len(files) == 0 || !slices.ContainsFunc(listed, func(row []string) bool { return slices.Equal(row, f[1:3]) }) {
				t.Errorf("%s %s is not listed, or has no licence", f[1], f[2])
			}
		}
	}
	if linked == 0 {
		t.Error("the programs name no module")
	}
}

// checkQEMU looks at a running one on a host that has the same libraries, with variables that lead to them.
func checkQEMU(t *testing.T, top string) {
	const host = "/usr/lib/x86_64-linux-gnu"
	qemu := exec.CommandContext(t.Context(), filepath.Join(top, bundled.Dir, string(bundled.QEMU)),
		"-accel", "tcg", "-machine", "q35", "-nodefaults", "-device", "VGA", "-device", "e1000", "-display", "none",
		"-qmp", "stdio")
	qemu.Env = []string{
		"LD_LIBRARY_PATH=" + host, "LD_PRELOAD=" + host + "/libutil.so.1", "QEMU_MODULE_DIR=" + host + "/qemu",
	}
	qemu.Stderr = t.Output()
	commands, err := qemu.StdinPipe()
	must(t, err)
	answers, err := qemu.StdoutPipe()
	must(t, err)
	must(t, qemu.Start())
	t.Cleanup(func() { _ = qemu.Wait() }) // the context has killed it
	_, err = commands.Write([]byte(`{"execute": "qmp_capabilities"}` + "\n"))
	must(t, err)
	for lines := bufio.NewScanner(answers); !strings.Contains(lines.Text(), `"return"`); {
		if !lines.Scan() {
			t.Fatal("QEMU has ended")
		}
	}

	proc := "/proc/" + strconv.Itoa(qemu.Process.Pid)
	maps := read(t, proc, "maps")
	for line := range strings.Lines(maps) {
		if _, path, has := strings.Cut(line, " /"); has && !strings.HasPrefix("/"+path, top+"/") {
			t.Errorf("QEMU has mapped /%s", path)
		}
	}
	if !strings.Contains(maps, "/accel-tcg-x86_64.so") {
		t.Errorf("QEMU has not mapped TCG:\n%s", maps)
	}
	// The agent knows a stray QEMU by that.
	if exe, err := os.Readlink(proc + "/exe"); filepath.Base(exe) != "qemu-system-x86_64" {
		t.Errorf("QEMU's program is %s (%v)", exe, err)
	}
}

// checkMakeFS demands the bytes of the host's mke2fs, even if the host's configuration is broken. A cache that was
// purged can be refilled only with the same bytes.
func checkMakeFS(t *testing.T, top string) {
	const script = `cd "$1"; id=6665726d-6174-4161-8061-6368616e6765
		make() { E2FSPROGS_FAKE_TIME=1 "$1" -q -t ext4 -U $id -E hash_seed=$id "$2" 8M; }
		make /sbin/mke2fs want
		echo '[broken' >conf; mount --bind conf /etc/mke2fs.conf
		make "$2" got
		cmp want got >&2`
	output(t, "unshare", "--mount", "sh", "-ec", script, "sh", t.TempDir(),
		filepath.Join(top, bundled.Dir, string(bundled.MakeFS)))
}
