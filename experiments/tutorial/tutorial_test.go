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
	"fermata/experiments/internal/containers"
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

// newTerminal starts a lab of four nodes, and returns a terminal in an empty directory.
func newTerminal(t *testing.T, change func(*labrun.Lab)) (terminal, *labrun.Scratch) {
	term := terminal{T: t, dir: t.TempDir()}
	lab, err := labrun.NewScratchOf(t.Context(), "", "tutorial", 4, change)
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
	return term, lab
}

// newCloudTerminal has the cloud image in its directory, and a lab whose outside has only a mirror.
func newCloudTerminal(t *testing.T) terminal {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Site, mustrun.SSH, mustrun.Tools)
	check := terminal{T: t}.check
	image, mirror, err := guests.StockImage(t.Context(), mustrun.GuestDir(t))
	check(err)
	outside, err := world.New(world.Config{Dir: mirror, Names: []string{guests.MirrorName}})
	check(err)
	t.Cleanup(func() { check(outside.Close()) })
	term, _ := newTerminal(t, func(l *labrun.Lab) {
		l.Prefix, l.Args = append(outside.Prefix(), l.Prefix...), append(l.Args, "--nat")
	})
	check(os.Symlink(image, filepath.Join(term.dir, "debian-12-genericcloud-amd64.qcow2")))
	return term
}

// cloudHeading divides the tutorial into its two parts.
const cloudHeading = "\n## Boot a cloud image\n"

func parts(t *testing.T) (first, second string) {
	page, err := os.ReadFile("../../docs/tutorial.md")
	first, second, found := strings.Cut(string(page), cloudHeading)
	if err != nil || !found {
		t.Fatalf("%v; want the heading %q", err, cloudHeading)
	}
	return first, second
}

// follow runs the commands of a part. Each check gets the output of the first command that begins with its key.
func (t terminal) follow(part string, checks map[string]func(out string)) {
	t.run("fermata node cordon n3; fermata node cordon n4") // so that a restart moves both guests
	for _, m := range prompted.FindAllStringSubmatch(part, -1) {
		line := m[1]
		out := t.run(line)
		if strings.HasPrefix(line, "fermata up") {
			t.wantIn(out, `^g1 +n[12] +running`, `^g2 +n[12] +running`)
			t.run("fermata node uncordon n3; fermata node uncordon n4")
		}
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
	t.wantIn(t.run("fermata cluster list -o json"), `"clusters": \[\]`)
}

// TestLong_TutorialOfContainers runs the first part of the tutorial, with an image of Debian's packages. It takes about
// 2 minutes.
func TestLong_TutorialOfContainers(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Tools)
	term, lab := newTerminal(t, func(*labrun.Lab) {})
	kernel, err := containers.Provide(t.Context(), lab.Fermata, mustrun.GuestDir(t))
	term.check(err)
	image, err := containers.OpenMPI().Image(t.Context(), mustrun.GuestDir(t))
	term.check(err)
	term.env = append(term.env, kernel, "IMAGE="+image)
	part, _ := parts(t)
	var pid string
	term.follow(part, map[string]func(string){
		"fermata exec":              func(out string) { term.wantIn(out, `g1\W+g1$`, `g2\W+g2$`) },
		"fermata ssh box/g1 'nohup": func(out string) { pid = strings.TrimSpace(out) },
		"fermata restart":           func(out string) { term.wantIn(out, `^g1 +n3 `, `^g2 +n4 `) },
		"fermata ssh box/g1 'grep":  func(out string) { term.wantIn(out, `^/proc/`+pid+`/comm$`, `^step$`) },
	})
}

// TestLong_Tutorial runs the second part, moves its guests as the first does, and then boots the image that it saves.
// It takes about 12 minutes.
func TestLong_Tutorial(t *testing.T) {
	term := newCloudTerminal(t)
	first, part := parts(t)
	term.run(regexp.MustCompile(`printf .*`).FindString(first))
	var keys string
	term.follow(part, map[string]func(string){
		"fermata up": func(string) {
			checkAccounts(term)
			term.wantIn(term.run("fermata ssh sim/g2 'command -v rsync || networkctl --no-legend'"), `eth0 +ether +routable`)
		},
		"ssh -F": func(out string) { term.wantIn(out, `^g2$`) },
		"rsync": func(string) {
			term.run("cmp solver fetched/solver && test -x fetched/solver")
			move(term)
		},
		"fermata image save": func(string) { // the file was only in the guest's cache
			term.wantIn(term.run("fermata image export solver disk.raw --format raw && "+
				"debugfs -R 'cat /opt/cached' 'disk.raw?offset=10485760' && rm disk.raw"), `^fresh$`)
			keys = clusterKeys(term)
		},
	})
	bootAgain(term, keys)
}

// move restarts the guests of the cloud image on other nodes, while a program runs.
func move(t terminal) {
	const pidOfSolver = "fermata ssh sim/g1 pidof -x solver"
	t.run("fermata ssh sim/g1 'nohup /opt/solver >/run/steps 2>&1 </dev/null &'")
	solver := t.run(pidOfSolver)
	t.run("fermata checkpoint sim; fermata ssh sim/g2 touch /run/late")
	t.run("fermata cluster stop sim; fermata restart sim --on g1=n3,g2=n4")
	t.wantIn(t.run("fermata cluster show sim"), `^g1 +n3 +running`, `^g2 +n4 +running`)
	t.run("ssh -F sim.config g1.sim ssh g2 test ! -e /run/late")
	t.wantIn(t.run("fermata ssh sim/g1 tail -n 1 /run/steps"), `^step$`)
	t.wantIn(t.run(pidOfSolver), `\b(`+strings.Join(strings.Fields(solver), "|")+`)\b`) // also its children of the moment
	t.wantIn(t.run("fermata ssh sim/g1 'echo fresh >/opt/cached; ls /sys/bus/acpi/devices'"), "QEMUVGID")
}
