package main

import (
	"context"
	"fmt"
	"regexp"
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
	if err := s.awaitAgents(ctx); err != nil {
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

// askSystemd checks that both daemons report to systemd. The start of a unit also sets the time of its watchdog, so
// only a later time is a sign of life.
func (s *site) askSystemd(ctx context.Context) error {
	const script = `of() { systemctl show --property=$1 --value $unit; }
for unit in fermata-coordinator fermata-agent; do
	test "$(of Type) $(of WatchdogUSec) $(of StatusText)" = 'notify 2min ready' || { systemctl show $unit; exit 1; }
	test "$(of WatchdogTimestampMonotonic)" -gt "$(of ActiveEnterTimestampMonotonic)"
done`
	err := await(ctx, func() error { return s.head.do(ctx, script) })
	if err == nil {
		s.show("the daemons tell systemd that they are ready, and feed its watchdog")
	}
	return err
}

// hangAgent gives the agent that will hang a shorter watchdog, because two minutes of the machine are six real ones.
// askSystemd has checked the installed value.
func (s *site) hangAgent(ctx context.Context) error {
	err := s.survives(ctx, `plane=$(pgrep -f '[ ]data-plane ')
agent() { systemctl show --property=MainPID --value fermata-agent; }
shorter=/run/systemd/system/fermata-agent.service.d
mkdir $shorter; printf '[Service]\nWatchdogSec=15\n' >$shorter/watchdog.conf
systemctl daemon-reload; systemctl restart fermata-agent
hung=$(agent)
test $hung != 0
kill -STOP $hung
rm -r $shorter; systemctl daemon-reload
while now=$(agent); [ $now = $hung ] || [ $now = 0 ]; do sleep 2; done
kill -0 $plane`)
	if err == nil {
		s.show("systemd replaces an agent that hangs, and guests and their network survive that")
	}
	return err
}

// replaceScript upgrades and removes the deb package, and then does the same with the rpm package. Debian has no
// rpm database in which dependencies could be found.
const replaceScript = `replace() {
	agent=$(systemctl show --property=MainPID --value fermata-agent)
	$1
	systemctl is-active fermata-agent
	test "$(systemctl show --property=MainPID --value fermata-agent)" != "$agent"
	$2 fermata
	test ! -e /usr/bin/fermata
	if systemctl is-active fermata-agent; then exit 1; fi
}
replace 'dpkg -i download/*.deb' 'dpkg -r'
rpm -i --nodeps /media/site/*.rpm
` + enableScript + `
replace 'rpm -U --nodeps --force /media/site/*.rpm' 'rpm -e'
`

const enableScript = "systemctl enable --now fermata-coordinator fermata-agent"

func (s *site) replacePackage(ctx context.Context) error {
	if err := s.survives(ctx, replaceScript+s.installScript(s.head)+enableScript); err != nil {
		return err
	}
	s.show("guests and their network survive an upgrade, a removal and an installation of the deb and the rpm")
	return nil
}

// waiting matches what systemd says when it has waited for a process.
var waiting = regexp.MustCompile(`Waiting for process|fermata.* timed out`)

// shutDown checks that systemd ends guests and data plane at once with their unit. Otherwise it would wait for them
// there or at the very end, and say so on the console. It masks the unit that would save and end the guests
// before that; rebootSteps try that one.
func (s *site) shutDown(ctx context.Context) error {
	if !s.short {
		if err := s.restart(ctx, "--on "+s.head.name); err != nil {
			return err
		}
	}
	// The others first, because they mount the head's file system.
	for _, m := range s.machines[1:] {
		m.powerOff()
	}
	err := s.head.do(ctx, `systemctl is-active fermata-shutdown; systemctl mask fermata-shutdown
dmesg --console-level debug; systemctl log-target kmsg; systemctl log-level warning`)
	if err != nil {
		return err
	}
	if err := s.head.goDown(ctx, "poweroff"); err != nil {
		return err
	}
	console := s.head.console()
	if !strings.Contains(console, "Power down") || waiting.MatchString(console) {
		return fmt.Errorf("the shutdown was not clean:\n%s", console)
	}
	s.show("without fermata-shutdown.service, a shutdown does not wait for guests or the data plane")
	return nil
}
