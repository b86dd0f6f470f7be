// Package shelltest lets directories of this machine stand for guests. Its shell and its programs run the real scripts.
package shelltest

import (
	"cmp"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// Coreutils is the PATH of a guest with the usual programs of a distribution.
const Coreutils = "/usr/bin:/bin"

// BusyBox returns the PATH of a guest that has nothing else.
func BusyBox(t testing.TB) string {
	t.Helper()
	mustrun.Need(t, mustrun.GuestImage) // whose build needs BusyBox
	dir := t.TempDir()
	if out, err := exec.Command("busybox", "--install", "-s", dir).CombinedOutput(); err != nil {
		t.Fatalf("busybox: %v: %s", err, out)
	}
	return dir
}

// Guest implements shell.Runner.
type Guest struct {
	Home  string
	Login string // where a login begins; default: Home
	Path  string // default: Coreutils
}

// Run runs a command line as a login does.
func (g Guest) Run(ctx context.Context, line string, stdin io.Reader, stdout, stderr io.Writer) (int, error) {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", line)
	cmd.Dir = cmp.Or(g.Login, g.Home)
	cmd.Env = []string{"HOME=" + g.Home, "PATH=" + cmp.Or(g.Path, Coreutils)}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout, stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if err := cmd.Run(); ctx.Err() != nil || cmd.ProcessState == nil {
		return 0, cmp.Or(ctx.Err(), err)
	}
	return cmd.ProcessState.ExitCode(), nil
}

// PowerOff kills what still runs in the guests whose homes are below dir. A script that has left its login's session
// would otherwise outlive the test.
func PowerOff(t testing.TB, dir string) {
	t.Helper()
	waittest.Until(t, time.Minute, "the end of the guests' processes", func() bool {
		all, _ := filepath.Glob("/proc/[0-9]*/environ") // the pattern is valid
		none := true
		for _, path := range all {
			variables, _ := os.ReadFile(path) // the process may have ended
			if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path))); err == nil &&
				strings.Contains("\x00"+string(variables), "\x00HOME="+dir+"/") {
				_, none = syscall.Kill(pid, syscall.SIGKILL), false
			}
		}
		return none
	})
}
