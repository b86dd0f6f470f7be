package main

import (
	"context"
	"fmt"
	"strings"
)

// survives runs a script on the head, and checks that it has harmed neither the guests nor their network.
func (s *site) survives(ctx context.Context, script string) error {
	before, err := s.guestsIn(ctx, "fermata-guests.service", "fermata-qemu")
	if err != nil {
		return err
	}
	if err := s.head.do(ctx, script); err != nil {
		return err
	}
	after, err := s.guestsIn(ctx, "fermata-guests.service", "fermata-qemu")
	if err != nil {
		return err
	}
	if after != before {
		return fmt.Errorf("the guests were the processes %s, and are now %s", before, after)
	}
	_, err = s.awaitWork(ctx, clusterName, 1)
	return err
}

func (s *site) disturbAgent(ctx context.Context) error {
	err := s.survives(ctx, `plane=$(pgrep -f '[ ]data-plane ')
systemctl restart fermata-agent
systemctl kill --signal=KILL fermata-agent
systemctl stop fermata-agent
systemctl start fermata-agent
systemctl kill fermata-agent
if systemctl restart fermata-guests; then exit 1; fi
kill -0 $plane`)
	if err == nil {
		s.show("guests and their network survive systemctl restart, stop and kill of the agent")
	}
	return err
}

func (s *site) replacePackage(ctx context.Context) error {
	err := s.survives(ctx, `agent=$(systemctl show --property=MainPID --value fermata-agent)
dpkg -i download/*.deb
test "$(systemctl show --property=MainPID --value fermata-agent)" != "$agent"
dpkg -r fermata
test ! -e /usr/bin/fermata
`+s.installScript(s.head)+"systemctl enable --now fermata-coordinator fermata-agent")
	if err == nil {
		s.show("guests and their network survive an upgrade, a removal and an installation of the package")
	}
	return err
}

// shutDown checks that systemd ends guests and data plane with their unit. Otherwise it would wait for them
// at the very end, and say so on the console.
func (s *site) shutDown(ctx context.Context) error {
	if err := s.restart(ctx, "--on "+s.head.name); err != nil {
		return err
	}
	// The others first, because they mount the head's file system.
	for _, m := range s.machines[1:] {
		m.powerOff()
	}
	if err := s.head.do(ctx, "dmesg --console-level debug; systemd-run --on-active=1 systemctl poweroff"); err != nil {
		return err
	}
	select {
	case <-s.head.off:
	case <-ctx.Done():
		return ctx.Err()
	}
	console := s.head.console()
	if !strings.Contains(console, "Power down") || strings.Contains(console, "Waiting for process") {
		return fmt.Errorf("the shutdown was not clean:\n%s", console)
	}
	s.show("a shutdown does not wait for guests or the data plane")
	return nil
}
