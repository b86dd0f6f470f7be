package walker

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
)

// wrongCommands are an operator's mistakes with a running cluster that has a checkpoint. $ stands for its name.
var wrongCommands = []string{
	"cluster start $", "cluster delete $", "restart $", "release $", "checkpoint nobody", "restart nobody",
	"rollback $ --from $@999999", "rollback $ --on g1=nowhere", "rollback $ --on nobody=n1", "branch $@999999 --as fresh",
	"checkpoints delete $@999999", "checkpoints drain nobody", "cluster stop nobody", "cluster delete nobody",
	"inject $ drop --guests nobody --for 1s", "inject $ drop --network nowhere --for 1s", "node drain nowhere",
	"adopt nobody g1=n1:/run/lock/nothing.qmp", "adopt nobody g1=n1:/etc/passwd", "checkpoints verify $@999999",
	"rollback $ --dry-run --from $@999999", "checkpoint $ --then stop --cut coloured", "trace $ --network nowhere",
}

// wrongKeys are those of a guest that no node can start.
var wrongKeys = []string{
	"memory: 1TiB, kernel: kernel", "memory: 16MiB, kernel: nothing", "memory: 16MiB, kernel: /etc/passwd",
	"memory: 16MiB, kernel: kernel, huge_pages: true", "memory: 16MiB, kernel: kernel, node: nowhere",
	"memory: 16MiB, kernel: kernel, vcpus: 255, pin: true", "memory: 16MiB, kernel: kernel, machine: pc-q35-99.0",
	"memory: 16MiB, kernel: kernel, cpu: Nothing", "memory: 16MiB, kernel: kernel, initrd: nothing",
	"memory: 16MiB, kernel: kernel, disks: [{name: d, image: nothing}]",
	"memory: 16MiB, kernel: kernel, disks: [{name: d, path: nothing, format: raw}]",
	"memory: 16MiB, kernel: kernel, disks: [{name: d, path: base.raw, format: qcow2}]",
	"memory: 16MiB, kernel: kernel, disks: [{name: d, path: base.raw, format: raw, size: 1MiB}]",
	"memory: 16MiB, kernel: kernel, disks: [{name: d, image: base, size: 1MiB}]",
	"memory: 16MiB, kernel: kernel, excluded_memory: [{start: 0x20000000, size: 1MiB}]",
}

// mistakes makes some. Each must be refused, and the guests must not notice.
func (a *act) mistakes() error {
	lines := slices.Clone(wrongCommands)
	if id := a.recent(a.stable()); id != "" {
		lines = append(lines, "branch "+id+" --as $", "branch "+id+" --as job-1-a")
	}
	for _, c := range a.model.Checkpoints(a.cluster) {
		if c.Transient && len(a.turn.Ticking) == 0 { // a schedule would drain it
			lines = append(lines, "branch "+c.ID+" --as fresh", "checkpoints delete "+c.ID)
		}
	}
	if !a.Settings.Container { // they have no guest agent
		lines = append(lines, "rollback $ --step-clock")
	}
	if err := a.mustRefuseAll(lines...); err != nil {
		return err
	}
	for range 3 {
		if err := a.visitor(a.newName(visitorPrefix)).startWrong(plan.Pick(a.rand, wrongKeys...)); err != nil {
			return err
		}
	}
	return nil
}

// startWrong checks that a wrong cluster is refused when it is created or started, and can be removed.
func (a *act) startWrong(keys string) error {
	err := a.createFrom(fmt.Sprintf("name: %s\nguests: [{name: g1, accel: %s, %s}]\n", a.cluster, a.Accel, keys))
	if r, refused := errors.AsType[*excuse.Refusal](err); refused && isFinal(r) {
		return nil
	}
	if err != nil {
		return err
	}
	return inTurn(func() error { return a.mustRefuse("cluster start " + a.cluster) }, a.dismiss)
}

// isFinal reports whether a status names a cause, and none that says to try again later.
func isFinal(r *excuse.Refusal) bool {
	return r.Status > 1 && !excuse.Exits(excuse.StatusDeadline, excuse.StatusUnknown)(r) &&
		!r.Says(excuse.StatusBusy, "in progress")
}

// mustRefuseAll is mustRefuse for lines in which $ stands for the cluster.
func (a *act) mustRefuseAll(lines ...string) error {
	for _, line := range lines {
		if err := a.mustRefuse(strings.ReplaceAll(line, "$", a.cluster)); err != nil {
			return err
		}
	}
	return nil
}

// mustRefuse runs a command that must fail with a status that tells why.
func (a *act) mustRefuse(line string) error {
	_, err := a.call(command{line: line, excuse: isFinal})
	if err == nil {
		return model.FailedStep.Found("fermata %s was not refused", line)
	}
	return unexcused(err)
}
