package walker

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/protocol/api"
)

func (a *act) guest() *api.GuestStatus {
	return plan.Pick(a.rand, a.clusterNamed(a.cluster).GetGuests()...)
}

// inject injects a fault, and gives it time to strike. It ends with the move at the latest.
func (a *act) inject(victim, fault string) error {
	_, err := a.injectUnless(victim, fault, func(r *excuse.Refusal) bool { return r.Says(excuse.StatusBusy, "lazy") })
	a.sleep(150 * time.Millisecond)
	return err
}

// injectUnless injects a fault, which may be refused with an excuse, and returns its ID.
func (a *act) injectUnless(victim, fault string, excuse func(*excuse.Refusal) bool) (string, error) {
	a.note(func(t *turn) { t.injected = true })
	rep, err := a.call(command{
		line: "inject " + a.cluster + " " + fault + " --guests " + victim, reports: true, excuse: excuse,
	})
	return rep.ID, err
}

// injected is a fault in the output of "inject list" and "inject clear".
type injected struct {
	ID, State string
	Hits      uint64
	Failures  []string
	Unflushed []struct{ Number int }
}

// injection runs "inject list" or "inject clear", and returns what it says of a fault.
func (a *act) injection(verb, id string) (injected, error) {
	rep, err := a.call(command{line: "inject " + verb + " " + a.cluster, reports: true})
	if i := slices.IndexFunc(rep.Faults, func(f injected) bool { return f.ID == id }); i >= 0 {
		return rep.Faults[i], err
	}
	return injected{}, err
}

func (a *act) injectWire() error {
	whole := []string{"hold", "delay --delay 200ms"} // these put frames in flight, and must lose none
	fault := a.pick(append(slices.Repeat(whole, 6),
		"drop", "duplicate", "corrupt", "reorder", "partition", "bandwidth --rate 4KiB")...)
	if !slices.Contains(whole, fault) {
		a.note(func(t *turn) { t.Lossy = true })
	}
	return a.inject(a.pick(a.guests...), fault+" --for 2s")
}

func (a *act) injectGuest() error {
	return a.inject(a.pick(a.guests...), a.pick("pause", "slow --speed 30%")+" --for 2s")
}

func (a *act) injectDisk() error {
	if !a.Settings.HasDisks() {
		return errSkipped
	}
	fault := a.pick("disk-error", "disk-error --probability 30% --skip 1", "disk-stall", "disk-slow --iops 10",
		"disk-watch")
	// Only a container's own disks get errors. Linux kills a program whose code it cannot read, and ext4 gives up.
	if a.Settings.Container && strings.HasPrefix(fault, "disk-error") {
		if len(a.Settings.Disks) == 0 {
			return errSkipped
		}
		fault += fmt.Sprint(" --disk d", 1+a.rand.IntN(len(a.Settings.Disks)))
	}
	return a.inject(a.pick(a.guests...), fault+" --for 2s")
}

func (a *act) injectReset() error {
	victim, fault := a.pick(a.guests...), a.pick("reset", "kill --for 500ms")
	if a.Settings.HasDisks() && a.oneIn(2) {
		fault = "power-cut --after 100ms --for 500ms" + a.pick("", " --torn", " --tear any", " --keep-writes")
	}
	a.expectBoot(victim)
	return a.inject(victim, fault)
}

func (a *act) expectBoot(victim string) {
	a.noteBoot(model.Span{From: time.Now()}, victim)
	a.note(func(t *turn) { t.Lossy = true })
}

// crashGuest lets a guest reset itself, which Fermata must notice.
func (a *act) crashGuest() error {
	g := a.guest()
	a.expectBoot(g.GetName())
	if _, err := a.probe(a.ctx, a.clusterNamed(a.cluster), g, 0, guest.Crash); err != nil {
		return errSkipped
	}
	a.note(func(t *turn) { t.awaited = append(t.awaited, "guest-reset") })
	return nil
}
