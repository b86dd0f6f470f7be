package visit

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

const foreignMemory = ` -machine memory-backend=ram
	-object memory-backend-file,id=ram,size=16M,share=on,mem-path=%s.ram`

// foreigner is a guest whose QEMU the walk itself starts.
type foreigner struct {
	*Walk
	host   *rig.Host
	files  string // begins the names of all
	memory string // further arguments
	end    func()
	has    guest.Stamp
}

// Adopt saves a foreign guest twice, and restores it into a new QEMU. That must be refused until its disk is back.
func Adopt(a *Walk) error {
	f := &foreigner{Walk: a.Visitor(a.NewName(Prefix)), host: a.Node(), end: func() {}}
	f.files = a.Rig.Path(f.Cluster)
	if a.Pick("private", "file") == "file" { // the next QEMU finds the old contents in it
		f.memory = fmt.Sprintf(foreignMemory, f.files)
		defer os.Remove(f.files + ".ram")
	}
	defer func() { f.end() }()
	run := func(format string, args ...any) func() error { return func() error { return f.Run(format, args...) } }
	take := func() error { return f.Take(f.Pick("", "--mode stop", "--audit")) }
	var saved guest.Stamp
	return InTurn(
		func() error { return blueprint.WriteBase(f.files+".raw", [32]byte{}) },
		func() error { return f.launch() }, f.question,
		run("adopt %s g1=%s:%s.qmp", f.Cluster, f.host.Name, f.files), take, f.question, take,
		func() error {
			return f.MustRefuse("checkpoint $ --then stop", "rollback $", "rollback $ --lazy-disks")
		},
		func() error { saved = f.has; return f.question() },
		func() error { f.end(); return os.Truncate(f.files+".raw", 0) },
		func() error { return blueprint.WriteBase(f.files+".raw", [32]byte{2}) },
		func() error { return f.launch("-S", "-incoming", "defer") },
		func() error { return f.MustRefuse("rollback " + f.Cluster) },
		func() error {
			f.end()
			id := f.Turn.Taken[len(f.Turn.Taken)-1].ID
			return f.Run("checkpoints disk export %s g1 d1 %s.raw --format raw --overwrite", id, f.files)
		},
		func() error { f.has = saved; return f.launch("-S", "-incoming", "defer") },
		run("rollback %s", f.Cluster), f.question, run("release %s", f.Cluster), f.question, f.Dismiss,
	)
}

func (f *foreigner) launch(more ...string) (err error) {
	shape := guest.Shape{Busy: f.Settings.Shape.Busy, CPUs: max(f.Settings.Shape.CPUs, 1)}
	line := fmt.Sprintf(foreignArguments, f.Accel, shape.CPUs, f.Rig.Path("kernel"), f.files) + f.memory
	_ = os.Remove(f.files + ".qmp") // the first QEMU has no predecessor
	if f.end, err = f.host.StartQEMU(f.Ctx, line, append(more, "-append", shape.CommandLine())...); err != nil {
		return err
	}
	return f.Await(f.Ctx, model.Stuck, func() error {
		_, err := os.Stat(f.files + ".qmp")
		return err
	})
}

// question has the guest check its data and its stamp, and gives it a new one.
func (f *foreigner) question() error {
	ask := func(stamp guest.Stamp, work guest.Work) (guest.Answer, error) {
		return guest.Ask(f.Ctx, f.files+".console", stamp, work, f.Patience)
	}
	var answer guest.Answer
	err := f.Await(f.Ctx, model.SilentGuest, func() (err error) {
		answer, err = guest.Ask(f.Ctx, f.files+".console", 0, 0, time.Duration(f.Slow)*time.Second)
		return err
	})
	if err != nil {
		return err
	}
	if answer.Stamp != f.has {
		return model.WrongInstant.Found("the adopted guest has the stamp %d, want %d", answer.Stamp, f.has)
	}
	f.has = f.NextStamp()
	if answer, err = ask(f.has, guest.Check|guest.Scribble|guest.WriteDisks); err != nil {
		return model.SilentGuest.Found("the adopted guest does not answer: %v", err)
	}
	if answer.Wrong != "" {
		return model.WrongData.Found("the adopted guest has a wrong %s, number %d", answer.Wrong, answer.Where)
	}
	return nil
}
