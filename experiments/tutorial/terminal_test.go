package tutorial

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// commandBudget limits one command. It is longer than the time for which "up" waits.
const commandBudget = 12 * time.Minute

// terminal runs commands as the reader of a tutorial does.
type terminal struct {
	*testing.T
	dir     string
	env     []string
	enter   func() []string          // returns the command that runs a shell as its user; nil: the shell is root's
	prelude string                   // commands that the shell runs before each line
	fillIn  func(text string) string // adapts a page's command or file, as its reader would; nil: none needs that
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
	return t.runFor(0, line)
}

// runFor returns the standard output of a command line, which must end with that status.
func (t terminal) runFor(status int, line string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), commandBudget)
	defer cancel()
	var stderr bytes.Buffer
	words := []string{"bash", "-euo", "pipefail", "-c", t.prelude + line}
	if t.enter != nil {
		words = append(t.enter(), words...)
	}
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Dir, cmd.Env, cmd.Stderr = t.dir, t.env, &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	begun := time.Now()
	out, err := cmd.Output()
	t.Logf("%5.1f s  %s\n%s", time.Since(begun).Seconds(), line, out)
	if cmd.ProcessState.ExitCode() != status {
		t.Fatalf("%v, want status %d\n%s", err, status, &stderr)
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

func (t terminal) wantNoClusters() {
	t.Helper()
	t.wantIn(t.run("fermata cluster list -o json"), `"clusters": \[\]`)
}

// newTerminal starts root's lab, and returns a terminal in an empty directory.
func newTerminal(t *testing.T, nodes int, change func(*labrun.Lab)) (terminal, *labrun.Scratch) {
	term := terminal{T: t, dir: t.TempDir()}
	lab, err := labrun.NewScratchOf(t.Context(), "", "tutorial", nodes, change)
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

// debianImage returns the path of the image that "go run ./experiments/container -build" makes. Tests take it for the
// one that the pages pull from a registry.
func (t terminal) debianImage() string {
	image, err := containers.OpenMPI().Image(t.Context(), mustrun.GuestDir(t.T))
	t.check(err)
	return image
}
