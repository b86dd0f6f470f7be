package main

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
)

// rebootSteps replace the usual steps with -reboot.
var rebootSteps = []step{
	{"booting the machines", false, (*site).boot},
	{"setting up swap, KSM and NFS", false, (*site).prepare},
	{"installing Fermata by docs/install.md", false, (*site).install},
	{"starting a Linux guest on each machine", false, (*site).startPinned},
	{"rebooting the second node", false, (*site).rebootNode},
	{"rebooting the head", false, (*site).rebootHead},
}

// tick is the time between two numbered lines of these guests. A guest that ran during a checkpoint would print some.
const tick = 500 * time.Millisecond

// pinnedSpec takes the list of the guests. They are pinned, so that each reboot meets a cluster on both machines.
const pinnedSpec = `cat >cluster.yaml <<END
name: ` + clusterName + `
networks: [{name: lan}]
defaults:
  memory: 128MiB
  kernel: /srv/guests/vmlinuz
  initrd: /srv/guests/initrd-small.img
  nics: [{network: lan}]
  disks: [{name: data, size: 64MiB}]
guests:
%sEND
fermata cluster create -f cluster.yaml; fermata cluster start ` + clusterName

// keepConsole links the console of the machine's guest into the directory consoles. The agent deletes its own link when
// the guest ends, so this one alone has the very last lines.
const keepConsole = `mkdir -p consoles
ln /var/lib/fermata/guests/*/console.log consoles/$(ls consoles | wc -l)`

func (s *site) startPinned(ctx context.Context) error {
	ticking, list := work, ""
	ticking.Tick = tick
	for _, m := range s.machines {
		list += fmt.Sprintf("  - {name: %s, node: %s, cmdline: %q}\n",
			guests.Name(m.index), m.name, ticking.Cmdline(m.index))
	}
	if err := s.head.do(ctx, fmt.Sprintf(pinnedSpec, list)); err != nil {
		return err
	}
	if _, err := s.awaitWork(ctx, clusterName, 1); err != nil {
		return err
	}
	return s.everywhere(ctx, keepConsole)
}

func (s *site) rebootNode(ctx context.Context) error { return s.rebootMachine(ctx, s.machines[1]) }

// rebootHead also takes away the coordinator, its etcd and the server of the repository.
func (s *site) rebootHead(ctx context.Context) error { return s.rebootMachine(ctx, s.head) }

// rebootMachine gives Fermata no command that changes anything: the units alone must save and continue the cluster.
func (s *site) rebootMachine(ctx context.Context, m *machine) error {
	if err := m.goDown(ctx, "reboot"); err != nil {
		return err
	}
	if err := m.powerOn(ctx); err != nil {
		return err
	}
	said, err := m.run(ctx, "journalctl --boot=-1 --unit=fermata-shutdown --output=short-monotonic --no-hostname")
	if err != nil {
		return err
	}
	s.note("%s", said)
	if !regexp.MustCompile(`waiting .*node `+m.name+` is cordoned`).MatchString(said) || strings.Contains(said, "Failed") {
		return fmt.Errorf("the shutdown of %s has not left the cluster waiting for its cordoned node", m.name)
	}
	if err := await(ctx, func() error { return s.checkReturned(ctx) }); err != nil {
		return err
	}
	s.show("%s has cordoned itself at its shutdown, and the boot has lifted that", m.name)
	if err := s.awaitContinued(ctx, clusterName); err != nil {
		return err
	}
	for _, on := range s.machines {
		consoles, err := on.run(ctx, keepConsole+"; cat consoles/*")
		if err != nil {
			return err
		}
		count, err := countTicks(consoles)
		if err != nil {
			return fmt.Errorf("the guest on %s: %w", on.name, err)
		}
		s.show("through the reboot of %s, the guest on %s has counted to %d, and has printed each number once",
			m.name, on.name, count)
	}
	return nil
}

// checkReturned returns an error unless the cluster runs, and no node has a cordon.
func (s *site) checkReturned(ctx context.Context) error {
	shown, err := ask[printed.Cluster](ctx, s.head, "cluster show "+clusterName)
	if err != nil {
		return err
	}
	if shown.State != "running" {
		return fmt.Errorf("the cluster is %s: %s", shown.State, shown.Reason)
	}
	list, err := ask[printed.Nodes](ctx, s.head, "node list")
	for _, n := range list.Nodes {
		if n.Cordon != "" {
			return fmt.Errorf("%w: a node still has the cordon %q", errWrong, n.Cordon)
		}
	}
	return err
}

// countTicks returns the number of heartbeats in all that a guest has printed since its boot. Their numbers must
// neither go back, which is repeated work, nor leave a gap, which could hide that.
func countTicks(consoles string) (count uint64, err error) {
	labrun.Each([]byte(consoles), func(l guests.Line) {
		if t, ok := l.Body.(guests.Tick); ok && err == nil {
			if count++; t.N != count {
				err = fmt.Errorf("heartbeat %d follows heartbeat %d", t.N, count-1)
			}
		}
	})
	if count == 0 {
		return 0, fmt.Errorf("no heartbeat in %q", consoles)
	}
	return count, err
}
