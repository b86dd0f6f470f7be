package container_test

import (
	"encoding/json"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fermata/cmd/internal/container/site"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// ownEnvironment is that of go, before a test moves its home.
var ownEnvironment = os.Environ()

// build writes a static program to a directory, and returns its path.
func build(t *testing.T, program, dir string) string {
	to := filepath.Join(dir, path.Base(program))
	cmd := exec.CommandContext(t.Context(), "go", "run", "-trimpath", "-ldflags=-s -w", "-exec", "cp", program, to)
	cmd.Env = append(ownEnvironment[:len(ownEnvironment):len(ownEnvironment)], "CGO_ENABLED=0")
	if said, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", program, err, said)
	}
	return to
}

func describe(t *testing.T, program, top string) (all map[string]string) {
	out, err := exec.CommandContext(t.Context(), program, top).Output()
	must(t, errors.Join(err, json.Unmarshal(out, &all)))
	return all
}

// describeRoot gives describe a timer slack of 10 ms (proc_pid_timerslack_ns(5)). Go's monitor thread would otherwise
// wake up every 20 µs (sysmon in runtime/proc.go), which takes four fifths of an emulated processor.
const describeRoot = "echo 10000000 >/proc/$$/timerslack_ns && exec /dev/shm/describe / /dev /proc /sys /.fermata"

// showSpeed prints what tells a guest that is starved from one that is busy, or has a wrong clock.
func showSpeed(t *testing.T, lab *labrun.Scratch) error {
	host, _ := exec.CommandContext(t.Context(), "sh", "-c", "top -bn1 -w80 | head -n 13").CombinedOutput()
	t.Logf("the host:\n%s", host)
	return lab.Command(t.Context(), t.Output(), nil, "exec", "tree/g1", "--", "sh", "-c",
		"top -bn1 | head -n 8; cat /proc/uptime; grep -E ': +[0-9]{4}' /proc/interrupts; grep mult /proc/timer_list; "+
			"dmesg | grep -E 'MHz|unstable|APIC (cal|delta|freq|timer)|hrtimer'")
}

// compareWithGuest boots an image, and wants the files that describe has found in another tree.
func compareWithGuest(t *testing.T, image, program string, want map[string]string) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Tools)
	dir := t.TempDir()
	build(t, "fermata/cmd/fermata-init", dir)
	lab, err := labrun.NewScratchOf(t.Context(), "", "tree", 1, func(l *labrun.Lab) {
		l.Fermata = build(t, "fermata/cmd/fermata", dir)
		l.Env = []string{site.EnvKernel + "=" + filepath.Join(mustrun.GuestDir(t), "vmlinuz")}
	})
	must(t, err)
	t.Cleanup(func() { must(t, lab.End()) })
	var got map[string]string
	must(t, lab.Command(t.Context(), t.Output(), nil, "up", "tree", "--container", image, "--memory", "256MiB",
		"--accel", "tcg", "--user", "0", "--", "sleep", "1d"))
	must(t, lab.Command(t.Context(), t.Output(), nil, "cp", program, "tree:/dev/shm/"))
	if err := lab.Command(t.Context(), t.Output(), &got, "exec", "tree/g1", "--", "sh", "-c", describeRoot); err != nil {
		t.Fatal(errors.Join(err, showSpeed(t, lab)))
	}

	want = maps.Clone(want)
	// These are the working directory, a shell, the names, and the mounts.
	for _, added := range []string{
		"/w", "/bin", "/bin/sh", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf", "/etc/mtab",
	} {
		want[strconv.Quote(added)] = got[strconv.Quote(added)]
	}
	// The directories that have got these keep only their modes and owners.
	for _, changed := range []string{`"/"`, `"/etc"`} {
		rest := regexp.MustCompile(` device .*`)
		want[changed], got[changed] = rest.ReplaceAllString(want[changed], ""), rest.ReplaceAllString(got[changed], "")
	}
	if differences := cmp.Diff(want, got); differences != "" {
		t.Errorf("-umoci +guest, of %d files:\n%s", len(want), differences)
	}
}
