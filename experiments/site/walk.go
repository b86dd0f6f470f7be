package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"
)

// walkSteps replace the usual steps with -walk. The walk brings its own installation.
var walkSteps = []step{
	{"booting the machine", false, (*site).boot},
	{"walking under KVM", false, (*site).takeWalk},
}

// hardest are the settings under which KVM has the most occasions to write behind the protection of memory.
const hardest = "busy,two-vcpus,huge-pages"

// walkMediaScript is mediaScript for these steps. Its third argument is the value of -with, which the walk checks.
const walkMediaScript = `export CGO_ENABLED=0
go build -trimpath -tags failpoints -o "$1/media/" ./experiments/walk
"$1/media/walk" -bundle "$1/media" -with="$3"
mke2fs -q -t ext4 -d "$1/media" "$1/media.raw" 512M
rm -r "$1/media"`

const walkCommand = "cd /media/site; ./walk -v -fermata fermata -guest guest -accel kvm -slow %d " +
	"-seed %d -steps %d -with=%s -without=%s -moves=%s 2>&1"

// crowding are the steps that add guests. Busy ones would then leave the machine's one processor no time for a step.
const crowding = "branch,campaign-run,campaign-explore,campaign-crashes"

// pace says how many times slower than real time the machines' clocks run, and how many times longer the time limits of
// the walk are by those clocks.
type pace struct{ clock, limits int }

// pace slows the clocks further for busy guests. They work by their timers, and would else take the whole processor.
func (o options) pace() pace {
	if o.forces("busy") {
		return pace{clock: 9, limits: 2}
	}
	return pace{clock: 3, limits: 4}
}

func (o options) forces(setting string) bool {
	return slices.Contains(strings.Split(o.with, ","), setting)
}

// takeWalk passes the walk's output on as it comes, because it takes long.
func (s *site) takeWalk(ctx context.Context) error {
	login := s.head.root
	session, err := login.NewSession()
	if err != nil {
		return err
	}
	defer session.Close()
	defer context.AfterFunc(ctx, func() { _ = login.Close() })()
	go keepAwake(session)
	out, err := session.StdoutPipe()
	if err != nil {
		return err
	}
	without := s.without
	if s.forces("busy") {
		without = strings.TrimSuffix(crowding+","+without, ",")
	}
	command := fmt.Sprintf(walkCommand, s.pace().limits, s.seed, s.walk, s.with, without, s.moves)
	if err := session.Start(command); err != nil {
		return err
	}
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		s.note("%s", lines.Text())
	}
	if err := errors.Join(lines.Err(), session.Wait()); err != nil {
		return err
	}
	s.show("the walk of seed %d with %s passes %d steps under KVM on Linux %s",
		s.seed, cmp.Or(s.with, "its own settings"), s.walk, s.head.version)
	if s.forces("kernel-net") { // the module is loaded when an agent first opens its device
		if err := s.head.do(ctx, "test -d /sys/module/vhost_net"); err != nil {
			return fmt.Errorf("no guest has used vhost-net: %w", err)
		}
		s.show("its guests use vhost-net")
	}
	return nil
}

// keepAwake sends the machine a packet every second, until the session ends. With emulated SVM, it can lose the
// interrupt of its timer, and then sleeps until another one comes.
func keepAwake(session *ssh.Session) {
	for range time.Tick(time.Second) {
		if _, err := session.SendRequest("keepalive@openssh.com", true, nil); err != nil {
			return
		}
	}
}
