package walker

import (
	"fmt"
	"os"
	"time"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// foreignArguments start a guest as a job script would. Its card has no cable.
const foreignArguments = `-nodefaults -display none -machine q35,mem-merge=off -accel %[1]s -m 16 -smp %[2]d
	-kernel %[3]s -serial unix:%[4]s.console,server=on,wait=off -qmp unix:%[4]s.qmp,server=on,wait=off
	-drive if=none,id=d1,format=raw,file=%[4]s.raw -device virtio-blk-pci,drive=d1 -device virtio-net-pci,romfile=`

// foreigner is a guest whose QEMU the walk itself starts.
type foreigner struct {
	*act
	host  *rig.Host
	files string // begins the names of all
	end   func()
	has   guest.Stamp
}

// adopt saves a foreign guest twice, and restores it into a new QEMU. That must be refused until its disk is back.
func (a *act) adopt() error {
	f := &foreigner{act: a.visitor(a.newName(visitorPrefix)), host: a.node(), end: func() {}}
	f.files = a.rig.Path(f.cluster)
	defer func() { f.end() }()
	run := func(format string, args ...any) func() error { return func() error { return f.run(format, args...) } }
	take := func() error { return f.take(f.pick("", "--mode stop", "--audit")) }
	var saved guest.Stamp
	return inTurn(
		func() error { return blueprint.WriteBase(f.files+".raw", [32]byte{}) },
		func() error { return f.launch() }, f.question,
		run("adopt %s g1=%s:%s.qmp", f.cluster, f.host.Name, f.files), take, f.question, take,
		func() error { saved = f.has; return f.question() },
		func() error { f.end(); return os.Truncate(f.files+".raw", 0) },
		func() error { return blueprint.WriteBase(f.files+".raw", [32]byte{2}) },
		func() error { return f.launch("-S", "-incoming", "defer") },
		func() error { return f.mustRefuse("rollback " + f.cluster) },
		func() error {
			f.end()
			id := f.turn.Taken[len(f.turn.Taken)-1].ID
			return f.run("checkpoints disk export %s g1 d1 %s.raw --format raw --overwrite", id, f.files)
		},
		func() error { f.has = saved; return f.launch("-S", "-incoming", "defer") },
		run("rollback %s", f.cluster), f.question, run("release %s", f.cluster), f.question, f.dismiss,
	)
}

func (f *foreigner) launch(more ...string) (err error) {
	shape := guest.Shape{Busy: f.Settings.Shape.Busy, CPUs: max(f.Settings.Shape.CPUs, 1)}
	line := fmt.Sprintf(foreignArguments, f.Accel, shape.CPUs, f.rig.Path("kernel"), f.files)
	_ = os.Remove(f.files + ".qmp") // the first QEMU has no predecessor
	if f.end, err = f.host.StartQEMU(f.ctx, line, append(more, "-append", shape.CommandLine())...); err != nil {
		return err
	}
	return f.await(f.ctx, model.Stuck, func() error {
		_, err := os.Stat(f.files + ".qmp")
		return err
	})
}

// question has the guest check its data and its stamp, and gives it a new one.
func (f *foreigner) question() error {
	ask := func(stamp guest.Stamp, work guest.Work) (guest.Answer, error) {
		return guest.Ask(f.ctx, f.files+".console", stamp, work, f.patience())
	}
	var answer guest.Answer
	err := f.await(f.ctx, model.SilentGuest, func() (err error) {
		answer, err = guest.Ask(f.ctx, f.files+".console", 0, 0, time.Duration(f.Slow)*time.Second)
		return err
	})
	if err != nil {
		return err
	}
	if answer.Stamp != f.has {
		return model.WrongInstant.Found("the adopted guest has the stamp %d, want %d", answer.Stamp, f.has)
	}
	f.has = f.nextStamp()
	if answer, err = ask(f.has, guest.Check|guest.Scribble|guest.WriteDisks); err != nil {
		return model.SilentGuest.Found("the adopted guest does not answer: %v", err)
	}
	if answer.Wrong != "" {
		return model.WrongData.Found("the adopted guest has a wrong %s, number %d", answer.Wrong, answer.Where)
	}
	return nil
}
