package tutorial

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/internal/world"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// commandBudget limits one command. It is longer than the time for which "up" waits.
const commandBudget = 12 * time.Minute

// prompted matches the commands that the tutorial shows with their output.
var prompted = regexp.MustCompile(`(?m)^\$ (.+)$`)

// terminal runs commands as the reader of the tutorial does.
type terminal struct {
	*testing.T
	dir string
	env []string
}

func (t terminal) check(err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run returns the standard output of a command line, which must succeed.
func (t terminal) run(line string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), commandBudget)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", line)
	cmd.Dir, cmd.Env, cmd.Stderr = t.dir, t.env, &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	begun := time.Now()
	out, err := cmd.Output()
	t.Logf("%5.1f s  %s\n%s", time.Since(begun).Seconds(), line, out)
	if err != nil {
		t.Fatalf("%v\n%s", err, &stderr)
	}
	return string(out)
}

func (t terminal) wantIn(output string, patterns ...string) {
	t.Helper()
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(output) {
			t.Errorf("the output lacks %q:\n%s", pattern, output)
		}
	}
}

// newTerminal starts a lab whose outside has only a mirror, and returns a terminal in a directory with the cloud image.
func newTerminal(t *testing.T) terminal {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Site, mustrun.SSH, mustrun.Tools)
	term := terminal{T: t, dir: t.TempDir()}
	image, mirror, err := guests.StockImage(t.Context(), mustrun.GuestDir(t))
	term.check(err)
	term.check(os.Symlink(image, filepath.Join(term.dir, "debian-12-genericcloud-amd64.qcow2")))
	outside, err := world.New(world.Config{Dir: mirror, Names: []string{guests.MirrorName}})
	term.check(err)
	t.Cleanup(func() { term.check(outside.Close()) })
	lab, err := labrun.NewScratchOf(t.Context(), "", "tutorial", 4, func(l *labrun.Lab) {
		l.Prefix, l.Args = append(outside.Prefix(), l.Prefix...), append(l.Args, "--nat")
	})
	term.check(err)
	t.Cleanup(func() {
		if t.Failed() {
			console, _ := lab.Console(context.Background(), "sim", "g1", 0) // the guest may not exist
			t.Logf("%s\nconsole of g1:\n%s", lab.Logs(), console[max(0, len(console)-4096):])
		}
		term.check(lab.End())
	})
	term.env = []string{
		"PATH=" + filepath.Dir(lab.Fermata) + ":" + os.Getenv("PATH"), "FERMATA_LAB=" + lab.Dir, "HOME=" + term.dir,
	}
	return term
}

// TestLong_Tutorial runs the commands of the tutorial, and then boots the image that they save. It takes about 12
// minutes.
func TestLong_Tutorial(t *testing.T) {
	term := newTerminal(t)
	page, err := os.ReadFile("../../docs/tutorial.md")
	term.check(err)
	const pidOfSolver = "fermata ssh sim/g1 pidof -x solver"
	var solver, keys string
	// Each check gets the output of the command that begins with its key.
	checks := map[string]func(out string){
		"fermata up": func(out string) {
			term.wantIn(out, `^g1 +n[12] +running`, `^g2 +n[12] +running`)
			term.run("fermata node uncordon n3; fermata node uncordon n4")
			checkAccounts(term)
		},
		"fermata exec": func(out string) {
			term.wantIn(out, `g1\W+g1$`, `g2\W+g2$`)
			term.wantIn(term.run("fermata ssh sim/g2 'command -v rsync || networkctl --no-legend'"), `eth0 +ether +routable`)
		},
		"ssh -F": func(out string) { term.wantIn(out, `^g2$`) },
		"rsync":  func(string) { term.run("cmp solver fetched/solver && test -x fetched/solver") },
		"fermata checkpoint": func(string) {
			solver = term.run(pidOfSolver)
			term.run("fermata ssh sim/g2 touch /run/late")
		},
		"fermata restart": func(string) {
			term.wantIn(term.run("fermata cluster show sim"), `^g1 +n3 +running`, `^g2 +n4 +running`)
			term.run("ssh -F sim.config g1.sim ssh g2 test ! -e /run/late")
		},
		"fermata ssh sim/g1 tail": func(out string) { term.wantIn(out, `^step$`) },
		pidOfSolver: func(out string) {
			term.wantIn(out, `\b(`+strings.Join(strings.Fields(solver), "|")+`)\b`) // also its children of the moment
			term.wantIn(term.run("fermata ssh sim/g1 'echo fresh >/opt/cached; ls /sys/bus/acpi/devices'"), "QEMUVGID")
		},
		"fermata image save": func(string) { // the file was only in the guest's cache
			term.wantIn(term.run("fermata image export solver disk.raw --format raw && "+
				"debugfs -R 'cat /opt/cached' 'disk.raw?offset=10485760' && rm disk.raw"), `^fresh$`)
			keys = clusterKeys(term)
		},
		"fermata down": func(string) { term.wantIn(term.run("fermata cluster list -o json"), `"clusters": \[\]`) },
	}
	term.run("fermata node cordon n3; fermata node cordon n4") // so that the restart moves both guests
	for _, m := range prompted.FindAllStringSubmatch(string(page), -1) {
		line := m[1]
		out := term.run(line)
		for start, check := range checks {
			if strings.HasPrefix(line, start) {
				check(out)
				delete(checks, start)
			}
		}
	}
	for start := range checks {
		t.Errorf("the tutorial has no command %s", start)
	}
	bootAgain(term, keys)
}
