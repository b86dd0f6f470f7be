package visit

import (
	"errors"
	"fmt"
	"os"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/fault"
)

const floodSpec = `name: %[1]s
policies: {pause_budget: %[2]s, skew_budget: 0s}
guests:
  - {name: g1, node: %[4]s, memory: 16MiB, accel: %[3]s, disks: [{name: boot, path: %[1]s.raw, format: raw}]}
`

// FullConsole lets a guest use most of its console's reserve on a full disk. The console must say so until a rollback.
func FullConsole(a *Walk) error {
	v, node := a.Visitor(a.NewName(Prefix)), a.Node()
	disk := v.Rig.Path(v.Cluster + ".raw")
	defer os.Remove(disk)
	whole, incomplete := v.consoleExitsWith(0), v.consoleExitsWith(fault.NoSpace.ExitCode())
	flood := func() error {
		free, err := node.Fill(rig.State, 0)
		if err != nil {
			return err
		}
		err = InTurn(whole, func() error { return v.swapByte('x', 'x') }, incomplete)
		return errors.Join(err, free())
	}
	return InTurn(
		func() error { return os.WriteFile(disk, guest.FloodDisk(), 0o644) },
		func() error {
			return v.CreateFrom(fmt.Sprintf(floodSpec, v.Cluster, v.PauseBudget, v.Accel, node.Name))
		},
		func() error { return v.Run("cluster start %s", v.Cluster) },
		v.Checkpoint, flood, incomplete,
		func() error { return v.Restore("rollback", "", "") }, flood, v.Dismiss,
	)
}

// consoleExitsWith returns a part of a step that waits until reading the first guest's console gives that status.
func (a *Walk) consoleExitsWith(status int) func() error {
	return func() error {
		return a.Await(a.Ctx, model.WrongData, func() error {
			cmd := a.Rig.Command(a.Ctx, "cluster", "console", a.Cluster, "g1")
			if out, _ := cmd.Output(); cmd.ProcessState.ExitCode() != status {
				return fmt.Errorf("cluster console gives %d bytes and %v, want %d", len(out), cmd.ProcessState, status)
			}
			return nil
		})
	}
}
