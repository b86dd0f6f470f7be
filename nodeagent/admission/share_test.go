package admission_test

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"fermata/protocol/api"
)

func TestAnchored_TakesUnknownGroupsFromTheAnchor(t *testing.T) {
	n, want := newNode(t), []uint32{4321, 4322}
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env = []string{dirEnv + "=" + string(n.Dir), fmt.Sprint(uidEnv, "=", alice)}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Groups: want}}
	_, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	must(t, errors.Join(inErr, outErr, cmd.Start()))
	t.Cleanup(func() { _ = cmd.Wait() }) // it has been killed
	_, err := bufio.NewReader(out).ReadString('\n')
	must(t, err)
	if j, _, err := n.Anchored(&api.Job{Uid: alice, Id: "7", Attempt: 5}); err != nil || !slices.Equal(j.Groups, want) {
		t.Errorf("groups %v, %v; want %v", j.Groups, err, want)
	}
}
