package admission_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"fermata/nodeagent/admission"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/mustrun"
)

const alice, bob = 61001, 61002

// node is a node on which job 7 of alice is admitted.
type node struct {
	admission.Dir
	id  *identity.Identity
	job admission.Job
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newNode(t *testing.T) node {
	mustrun.Need(t, mustrun.Root)
	dir := t.TempDir()
	must(t, identity.CreateCA(filepath.Join(dir, "ca"), 24*time.Hour))
	f, err := identity.Issue(filepath.Join(dir, "ca"), identity.Request{Role: identity.RoleAgent, Name: "n1"}, filepath.Join(dir, "n1"))
	must(t, err)
	n := node{Dir: admission.Dir(filepath.Join(dir, "jobs"))}
	n.id, err = identity.Load(f.Cert, f.Key, f.CA)
	must(t, err)
	n.admit(t, alice)
	n.job, err = n.Find("7")
	must(t, err)
	return n
}

func (n node) admit(t *testing.T, uid uint32) {
	t.Helper()
	must(t, n.Admit(admission.Job{ID: "7", UID: uid, GID: uid}, n.id))
}

func (n node) certificate(t *testing.T) []byte {
	t.Helper()
	content, err := os.ReadFile(n.job.Files().Cert)
	must(t, err)
	return content
}

// The environment of a process that is an anchor.
const dirEnv, uidEnv = "FERMATA_TEST_JOBS", "FERMATA_TEST_UID"

func TestMain(m *testing.M) {
	dir := os.Getenv(dirEnv)
	if dir == "" {
		os.Exit(m.Run())
	}
	var uid int
	var lock admission.Lock
	job, err := admission.Dir(dir).Find("7")
	if err == nil {
		lock, err = job.Anchor(5)
	}
	_, scanErr := fmt.Sscan(os.Getenv(uidEnv), &uid)
	fmt.Println(errors.Join(err, scanErr, syscall.Setuid(uid)))
	_, _ = io.Copy(io.Discard, os.Stdin) // until the test ends
	_ = lock.Close()
}

// anchor starts a process of a user that holds the lock of attempt 5. A process does not see its own locks.
func (n node) anchor(t *testing.T, uid int) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env = []string{dirEnv + "=" + string(n.Dir), fmt.Sprint(uidEnv, "=", uid)}
	_, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	must(t, errors.Join(inErr, outErr, cmd.Start()))
	t.Cleanup(func() { _ = cmd.Wait() }) // it has been killed
	if said, _ := bufio.NewReader(out).ReadString('\n'); said != "<nil>\n" {
		t.Fatalf("the anchor says %q", said)
	}
	return cmd
}

func TestAdmit_OnlyTheUserReadsTheKey(t *testing.T) {
	n := newNode(t)
	for _, uid := range []uint32{alice, bob} { // the second job has got the ID of the first
		n.admit(t, uid)
		info, err := os.Stat(n.job.Files().Key)
		must(t, err)
		if owner := info.Sys().(*syscall.Stat_t).Uid; owner != uid || info.Mode() != 0o400 {
			t.Errorf("the key of user %d has owner %d and mode %v", uid, owner, info.Mode())
		}
	}
}

func TestAdmit_RefusesRootAndPaths(t *testing.T) {
	n := newNode(t)
	for _, j := range []admission.Job{{ID: "8"}, {ID: "../8", UID: alice}, {ID: "..", UID: alice}, {UID: alice}} {
		if err := n.Admit(j, n.id); err == nil {
			t.Errorf("%+v is admitted", j)
		}
	}
	for _, id := range []string{"", ".", ".."} {
		if err := n.End(t.Context(), id); err == nil {
			t.Errorf("job %q has been ended", id)
		}
	}
	if all := n.All(); len(all) != 1 {
		t.Errorf("jobs %+v, want only the first", all)
	}
}

func TestRenew_OnlyAnOldCertificateOfARunningJob(t *testing.T) {
	n := newNode(t)
	first := n.certificate(t)
	must(t, n.job.Renew(n.id))
	if !bytes.Equal(first, n.certificate(t)) {
		t.Error("a fresh certificate was replaced")
	}
	must(t, os.Chtimes(n.job.Files().Cert, time.Time{}, time.Now().Add(-identity.JobValidity/2)))
	must(t, n.job.Renew(n.id))
	if bytes.Equal(first, n.certificate(t)) {
		t.Error("an old certificate was kept")
	}
	must(t, errors.Join(n.End(t.Context(), "7"), n.job.Renew(n.id)))
	if _, err := os.Stat(n.job.Files().Cert); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the certificate of a job that has ended: %v", err)
	}
}

func TestAnchored_WhileTheAnchorLives(t *testing.T) {
	n := newNode(t)
	attempt := &api.Job{Uid: alice, Id: "7", Attempt: 5}
	anchor := n.anchor(t, alice)
	n.admit(t, alice) // a prolog may run twice
	if _, pid, err := n.Anchored(attempt); err != nil || pid != anchor.Process.Pid {
		t.Errorf("anchor %d, %v; want %d", pid, err, anchor.Process.Pid)
	}
	if _, err := n.job.Anchor(5); !errors.Is(err, admission.ErrHeld) {
		t.Errorf("a second anchor: %v", err)
	}
	if _, _, err := n.Anchored(&api.Job{Uid: alice, Id: "7", Attempt: 4}); fault.ClassOf(err) != fault.Unavailable {
		t.Errorf("an earlier attempt: %v", err)
	}
	must(t, anchor.Process.Kill())
	_ = anchor.Wait() // it was killed
	if _, _, err := n.Anchored(attempt); fault.ClassOf(err) != fault.Unavailable {
		t.Errorf("after the anchor's death: %v", err)
	}
}

// Otherwise guests could join the control groups of another user.
func TestAttempts_IgnoresTheLockOfAnotherUser(t *testing.T) {
	n := newNode(t)
	n.anchor(t, bob)
	if all := n.Attempts(); len(all) > 0 {
		t.Errorf("attempts %v, want none", all)
	}
}

func TestEnd_RemovesMemoryWithoutAnAgent(t *testing.T) {
	n := newNode(t)
	attempt, memory := &api.Job{Uid: alice, Id: "7", Attempt: 5}, filepath.Join(t.TempDir(), "g1")
	must(t, errors.Join(os.Mkdir(memory, 0o700), os.WriteFile(filepath.Join(memory, "ram"), nil, 0o600), n.AddGuest(attempt, memory)))
	impatient, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	must(t, errors.Join(n.End(impatient, "7"), n.End(t.Context(), "7")))
	for _, dir := range []string{memory, filepath.Join(string(n.Dir), "7")} {
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is left: %v", dir, err)
		}
	}
	if err := n.AddGuest(attempt, memory); fault.ClassOf(err) != fault.Unavailable {
		t.Errorf("a guest after the end: %v", err)
	}
}
