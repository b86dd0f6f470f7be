package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/protocol/api"
)

const (
	clusterName = "main"
	guestMiB    = 160
)

// work is what the guests do. It lasts longer than any run. It is light and prints little, because each exit
// to an emulated KVM takes half a millisecond, and each character on the console takes several.
var work = guests.Cluster{
	Count: 2, Work: guests.RunCanary | guests.RunDirty, Tick: time.Minute,
	Canary: guests.Canary{Rate: 4, SizeBytes: 200, Length: 24 * time.Hour, Every: 3 * time.Second},
	Writer: guests.Writer{MiB: 1, Rate: 0.25, Step: 250 * time.Millisecond, Every: 3 * time.Second},
}

// writeSpec returns the command that writes cluster.yaml. It leaves machine type and processor to Fermata.
// Each of defaults is a further key and value for all guests.
func writeSpec(name string, defaults ...string) string {
	text := `cat >cluster.yaml <<END
name: ` + name + `
networks: [{name: lan}]
placement: {policy: spread}
defaults:
  memory: ` + fmt.Sprint(guestMiB) + `MiB
  kernel: /srv/guests/vmlinuz
  initrd: /srv/guests/initrd.img
  nics: [{network: lan}]
  disks: [{name: data, size: 64MiB}]
  ` + strings.Join(defaults, "\n  ") + `
guests:
`
	for i := 1; i <= work.Count; i++ {
		text += fmt.Sprintf("  - {name: %s, cmdline: %q}\n", guests.Name(i), work.Cmdline(i))
	}
	return text + "END\n"
}

// start returns when the guests of a new cluster work.
func (s *site) start(ctx context.Context, cluster string, defaults ...string) error {
	const create = "fermata cluster create -f cluster.yaml; fermata cluster start "
	if err := s.head.do(ctx, writeSpec(cluster, defaults...)+create+cluster); err != nil {
		return err
	}
	_, err := s.awaitWork(ctx, cluster, 1)
	return err
}

func (s *site) startGuests(ctx context.Context) error {
	if err := s.start(ctx, clusterName); err != nil {
		return err
	}
	if _, err := s.guestsIn(ctx, "fermata-guests.service", "fermata-qemu"); err != nil {
		return err
	}
	s.show("two Linux guests run under KVM, exchange datagrams and write to their disks")
	return nil
}

// guestsIn checks that the guests run under KVM, as user, and below a control group. It returns their process IDs.
func (s *site) guestsIn(ctx context.Context, group, user string) (pids string, err error) {
	script := fmt.Sprintf(`for pid in $(pgrep -u %s qemu); do
	ls -l /proc/$pid/fd | grep -q kvm-vcpu
	grep -q /%s/ /proc/$pid/cgroup
	echo $pid
done`, user, group)
	var all []string
	for _, m := range s.machines {
		out, err := m.run(ctx, script)
		if err != nil {
			return "", err
		}
		all = append(all, strings.Fields(out)...)
	}
	if len(all) != work.Count {
		return "", fmt.Errorf("%s has the QEMU processes %v, want %d", user, all, work.Count)
	}
	return strings.Join(all, " "), nil
}

// report is the newest state on the console of a guest.
type report struct {
	booted bool // the console shows a boot
	canary guests.CanaryStatus
	dirty  guests.Dirty
}

func (s *site) report(ctx context.Context, cluster string, index int) (r report, err error) {
	console, err := s.head.run(ctx, "fermata cluster console "+cluster+" "+guests.Name(index))
	labrun.Each([]byte(console), func(l guests.Line) {
		switch body := l.Body.(type) {
		case guests.Ready:
			r.booted = true
		case guests.CanaryStatus:
			r.canary = body
		case guests.Dirty:
			r.dirty = body
		}
	})
	c, d := r.canary, r.dirty
	if c.Missing+c.Doubled+c.Reordered+c.Corrupt+d.Bad+d.BadRecords > 0 {
		return r, fmt.Errorf("%w: guest %s reports %+v and %+v", errWrong, guests.Name(index), c, d)
	}
	return r, err
}

// awaitWork returns when each guest has received further datagrams, has checked all the memory that it
// rewrites, and has written a number of records to its disk. Datagrams are numbered, so the later ones reveal any
// that was lost before. booted reports whether a guest has booted, instead of being restored.
func (s *site) awaitWork(ctx context.Context, cluster string, records uint64) (booted bool, err error) {
	first := make([]*report, work.Count)
	err = await(ctx, func() error {
		var behind []error
		for i, from := range first {
			r, err := s.report(ctx, cluster, i+1)
			if err != nil {
				return err
			}
			booted = booted || r.booted
			if from == nil && r.canary.Received > 0 && r.dirty.Pages > 0 {
				first[i] = &r
			}
			if from == nil || r.canary.Received <= from.canary.Received ||
				r.dirty.Records < from.dirty.Records+records || r.dirty.Written < from.dirty.Written+r.dirty.Pages {
				behind = append(behind, fmt.Errorf("guest %s makes no progress: %+v", guests.Name(i+1), r))
			}
		}
		return errors.Join(behind...)
	})
	return booted, err
}

// awaitContinued is awaitWork for a cluster that must have been restored.
func (s *site) awaitContinued(ctx context.Context, cluster string) error {
	booted, err := s.awaitWork(ctx, cluster, guests.StepRecords)
	if err == nil && booted {
		return errors.New("the guests have booted again instead of continuing")
	}
	return err
}

// checkpoint takes a checkpoint of memory and disks while the guests run, and verifies the tracking of changes.
func (s *site) checkpoint(ctx context.Context, cluster string) error {
	// The mode live fails if it is impossible.
	return s.head.do(ctx, "fermata checkpoint "+cluster+" --mode live --audit")
}

func (s *site) checkpointLive(ctx context.Context) error {
	// The power is cut next. The installation must be on disk by then, but Fermata gets no help.
	if err := s.everywhere(ctx, "sync"); err != nil {
		return err
	}
	for range 2 {
		if err := s.checkpoint(ctx, clusterName); err != nil {
			return err
		}
	}
	s.show("a first and an incremental checkpoint are live, and pass their audits")
	return nil
}

// restart restarts the cluster, as soon as all agents are back.
func (s *site) restart(ctx context.Context, flags string) error {
	if err := s.awaitAgents(ctx); err != nil {
		return err
	}
	return s.head.do(ctx, "fermata restart "+clusterName+" "+flags)
}

// rewind rolls back guests that have lazy memory, which must happen in place once that has arrived.
func (s *site) rewind(ctx context.Context) error {
	if err := s.awaitContinued(ctx, clusterName); err != nil {
		return err
	}
	err := await(ctx, func() error { return s.everywhere(ctx, "! pgrep -f '[f]ermata disk-filler'") })
	if err != nil {
		return err
	}
	report, err := ask[printed.Restart](ctx, s.head, "rollback --lazy "+clusterName)
	if err != nil {
		return err
	}
	for _, load := range report.Loads {
		if load.Way != api.WayInPlace {
			return fmt.Errorf("guest %s was not rolled back in place: %s", load.Guest, load.Reason)
		}
	}
	s.show("%d guests have run while their memory arrived, and were then rolled back in place", len(report.Loads))
	return nil
}

func (s *site) cutPower(ctx context.Context) error {
	for _, m := range s.machines {
		m.powerOff()
	}
	if err := s.boot(ctx); err != nil {
		return err
	}
	const mounted = "mountpoint /shared || { journalctl -b -u shared.mount -u nfs-server -u systemd-networkd; exit 1; }"
	if err := s.everywhere(ctx, mounted); err != nil {
		return err
	}
	if err := s.awaitNodes(ctx); err != nil {
		return err
	}
	// With two nodes, each guest moves to the other kernel.
	shown, err := ask[printed.Cluster](ctx, s.head, "cluster show "+clusterName)
	if err != nil {
		return err
	}
	other := map[string]string{s.machines[len(s.machines)-1].name: s.head.name}
	other[s.head.name] = s.machines[len(s.machines)-1].name
	var places []string
	for _, g := range shown.Guests {
		places = append(places, g.Name+"="+other[g.Node])
	}
	if err := s.restart(ctx, "--lazy --on "+strings.Join(places, ",")); err != nil {
		return err
	}
	if err := s.rewind(ctx); err != nil {
		return err
	}
	if err := s.awaitContinued(ctx, clusterName); err != nil {
		return err
	}
	s.show("after a power cut, the cluster continues (%s): no datagram, page or disk record is lost",
		strings.Join(places, ", "))
	if s.short { // the guests run on for the shutdown
		return nil
	}
	return s.head.do(ctx, "fermata cluster stop "+clusterName)
}
