package main

import (
	"bufio"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests/quick"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

const (
	cluster                = "register"
	memberPort, clientPort = 7000, 7001
	patience               = 5 * time.Minute
	wholeTestMS            = 3_600_000 // a fault that the next rollback ends
)

var members = []string{"g1", "g2", "g3"}

// rig is a lab with the register of the samples.
type rig struct {
	*client.Client
	lab     *labrun.Scratch
	samples string // directory
	// Checkpoints of the register with the value 0: without a bug, and with members that ignore errors of their disks.
	repaired, planted string
}

// TestLong_Register boots once. Each of its tests starts from a checkpoint. It takes about 1 minute.
func TestLong_Register(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.UFFD)
	r := newRig(t)
	t.Run("Porcupine accepts the repaired register", r.isLinearizable)
	t.Run("Porcupine finds a planted bug", r.isNotLinearizable)
	t.Run("a campaign finds and shrinks it", r.findsAndShrinks)
	t.Run("the repaired register passes that campaign", r.passesWhenRepaired)
	t.Run("a member reboots", r.rebootsAMember)
	t.Run("the samples are valid", r.checksSamples)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newRig(t *testing.T) *rig {
	ctx, r := t.Context(), &rig{}
	var err error
	r.samples, err = quick.Stage(ctx, "../..", mustrun.GuestDir(t), t.TempDir(), quick.Register())
	must(t, err)
	r.lab, err = labrun.NewScratch(ctx, "", name, 2)
	must(t, err)
	t.Cleanup(func() { must(t, r.lab.End()) })
	r.Client, err = client.Dial(ctx, client.Lab(r.lab.Dir))
	must(t, err)
	t.Cleanup(func() { must(t, r.Close()) })

	spec := filepath.Join(r.samples, "clusters", "register.yaml")
	must(t, r.lab.Command(ctx, t.Output(), nil, "cluster", "create", "-f", spec))
	_, err = r.Start(ctx, cluster)
	must(t, err)
	// Once all serve, each learns the address of its peer, while a lost message still does no harm.
	for _, s := range []session{r.connect(t, "g1"), r.connect(t, "g2"), r.connect(t, "g3")} {
		waittest.Until(t, patience, "a read succeeds", func() bool {
			_, err := s.ask("read")
			return err == nil
		})
	}
	// Members that never give up always ask the same peer, however slow this machine is.
	r.repaired = r.checkpointAfter(t, "patience 1h")
	r.planted = r.checkpointAfter(t, "plant ignore-error")
	return r
}

// checkpointAfter sends a command to all members, and takes a checkpoint.
func (r *rig) checkpointAfter(t *testing.T, command string) string {
	for _, guest := range members {
		s := r.connect(t, guest)
		_, err := s.ask(command)
		must(t, err)
		must(t, s.Close())
	}
	taken, err := r.Checkpoint(t.Context(), &api.CheckpointRequest{Cluster: cluster})
	must(t, err)
	return taken.GetId()
}

// session is a connection to a member.
type session struct {
	net.Conn
	answers *bufio.Reader
}

// connect waits until a member serves.
func (r *rig) connect(t *testing.T, guest string) (s session) {
	waittest.Until(t, patience, guest+" serves", func() bool {
		conn, err := r.DialGuest(t.Context(), cluster, guest, clientPort)
		s = session{conn, bufio.NewReader(conn)}
		return err == nil
	})
	t.Cleanup(func() { _ = s.Close() }) // the test may have closed it
	must(t, s.SetDeadline(time.Now().Add(patience)))
	return s
}

func (s session) ask(command string) (string, error) {
	if _, err := fmt.Fprintln(s, command); err != nil {
		return "", err
	}
	line, err := s.answers.ReadString('\n')
	answer, ok := strings.CutPrefix(strings.TrimSpace(line), "ok ")
	if err == nil && !ok {
		err = fmt.Errorf("%s: %s", command, answer)
	}
	return answer, err
}
