package main

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/cmd/internal/doctor"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

func TestDoctor_TellsAUserWhatToAskFor(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.Root)
	const user = 61874
	home, err := os.MkdirTemp("/tmp", "fermata-doctor-") // the user cannot reach t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(home) })
	run := func(args ...string) (string, int) {
		cmd := exec.Command("/proc/self/exe", append([]string{"doctor", "--no-guest"}, args...)...)
		cmd.Env, cmd.Dir = []string{playProgram + "=1", "HOME=" + home, "PATH=" + os.Getenv("PATH")}, "/"
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Credential: &syscall.Credential{Uid: user, Gid: user}, Cloneflags: syscall.CLONE_NEWNET,
		}
		out, _ := cmd.Output() // the status tells
		return string(out), cmd.ProcessState.ExitCode()
	}
	if err := errors.Join(os.Chown(home, user, user), os.Chmod(home, 0o777)); err != nil {
		t.Fatal(err)
	}
	var r doctor.Report
	out, status := run("-o", "json")
	if err := json.Unmarshal([]byte(out), &r); err != nil || status != fault.Unavailable.ExitCode() ||
		!slices.Equal(r.Failed(), []string{"private-dir"}) || r.User.RunsLab {
		t.Fatalf("with a home that others can change: status %d, %v: %s", status, err, out)
	}
	kvm, err := os.Stat("/dev/kvm")
	if closed := err == nil && kvm.Mode()&0o006 == 0; closed &&
		(r.User.KVM || !strings.Contains(strings.Join(r.User.Requests, ""), `KERNEL=="kvm"`)) {
		t.Errorf("without access to KVM: %+v", r.User)
	}

	if err := os.Chmod(home, 0o700); err != nil {
		t.Fatal(err)
	}
	out, status = run()
	last := strings.Join(r.User.Requests, "\n") + "\n"
	if status != 0 || !strings.Contains(out, "here without root") || !strings.HasSuffix(out, last) {
		t.Errorf("status %d, want 0 and the requests in the end:\n%s", status, out)
	}
	if left, err := os.ReadDir(home); err != nil || len(left) > 0 {
		t.Errorf("left in the user's home: %v, %v", left, err)
	}
}
