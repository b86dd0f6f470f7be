package lifecycle

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/admission"
	"fermata/nodeagent/cgroup"
	"fermata/nodeagent/hostfile"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/mustrun"
)

// anchorEnv names the directory of jobs for a test process that is the anchor of a job.
const anchorEnv = "FERMATA_TEST_ANCHOR"

func TestAsUser_RefusesGuestsWithMoreMemoryThanTheirJob(t *testing.T) {
	job := &api.Job{Uid: 61001, Id: "7", Attempt: 5}
	if dir := os.Getenv(anchorEnv); dir != "" {
		beAnchor(admission.Dir(dir), job)
		return
	}
	mustrun.Need(t, mustrun.Root, mustrun.Cgroup)
	k := &Keeper{}
	k.Jobs, k.Files = admitted(t, job), new(hostfile.Files)
	group := startAnchor(t, k.Jobs)
	ask := func(mib uint64) error {
		g := &api.GuestSpec{Job: job, MemoryBytes: mib << 20}
		_, err := k.asUser(t.Context(), &api.CreateGuestsRequest{Guests: []*api.GuestSpec{g, g}})
		return err
	}
	// Few machines let a test enable the memory controller, so one thread sees a file in place of the kernel's.
	var setUp, fits, tooLarge error
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // the thread and its mounts end with the goroutine
		if setUp = unix.Unshare(unix.CLONE_NEWNS); setUp == nil {
			setUp = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
		}
		if setUp == nil {
			setUp = unix.Mount("tmpfs", group, "tmpfs", 0, "")
		}
		if setUp == nil {
			setUp = os.WriteFile(filepath.Join(group, "memory.max"), []byte(strconv.Itoa(64<<20)), 0o600)
			fits, tooLarge = ask(32), ask(33)
			setUp = errors.Join(setUp, unix.Unmount(group, 0))
		}
	}()
	<-done
	if err := errors.Join(setUp, fits); err != nil {
		t.Fatal(err)
	}
	if fault.ClassOf(tooLarge) != fault.Invalid || !strings.Contains(tooLarge.Error(), "has only 64 MiB") {
		t.Errorf("guests with 66 MiB: %v, want them refused", tooLarge)
	}
}

// admitted returns a directory in which the prolog has admitted a job.
func admitted(t *testing.T, job *api.Job) admission.Dir {
	dir := t.TempDir()
	ca, jobs := filepath.Join(dir, "ca"), admission.Dir(filepath.Join(dir, "jobs"))
	caErr := identity.CreateCA(ca, 24*time.Hour)
	f, issueErr := identity.Issue(ca, identity.Request{Role: identity.RoleAgent, Name: "n1"}, filepath.Join(dir, "n1"))
	id, err := identity.Load(f.Cert, f.Key, f.CA)
	if err = errors.Join(caErr, issueErr, err); err == nil {
		err = jobs.Admit(admission.Job{ID: job.GetId(), UID: job.GetUid(), GID: job.GetUid()}, id)
	}
	if err != nil {
		t.Fatal(err)
	}
	return jobs
}

func beAnchor(jobs admission.Dir, attempt *api.Job) {
	var lock admission.Lock
	job, err := jobs.Find(attempt.GetId())
	if err == nil {
		lock, err = job.Anchor(int64(attempt.GetAttempt()))
	}
	fmt.Println(errors.Join(err, syscall.Setuid(int(attempt.GetUid()))))
	_, _ = io.Copy(io.Discard, os.Stdin) // until it is killed
	_ = lock.Close()
}

// startAnchor starts the anchor in a new control group, and returns the directory of that group.
func startAnchor(t *testing.T, jobs admission.Dir) string {
	own, err := cgroup.Own()
	if err != nil {
		t.Fatal(err)
	}
	group, err := os.MkdirTemp(own.Dir, "fermata-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.Remove(group); err != nil {
			t.Error(err)
		}
	})
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = []string{anchorEnv + "=" + string(jobs)}
	_, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // it has been killed
	if said, _ := bufio.NewReader(out).ReadString('\n'); said != "<nil>\n" {
		t.Fatalf("the anchor says %q", said)
	}
	if err := os.WriteFile(filepath.Join(group, "cgroup.procs"), []byte(strconv.Itoa(cmd.Process.Pid)), 0); err != nil {
		t.Fatal(err)
	}
	return group
}
