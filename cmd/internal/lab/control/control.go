// Package control starts and stops the lab of an ordinary user, which runs in the background.
package control

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab/ownlab"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// poll is the pause between two looks at a lock.
const poll = 20 * time.Millisecond

// Commands returns the subcommands of "fermata lab".
func Commands(op *verb.Operator) []*cobra.Command {
	return []*cobra.Command{newStartCommand(op), newStatusCommand(op), newStopCommand(op), newServeCommand(op.Env)}
}

// own is a user's lab, and the command that deals with it.
type own struct {
	*verb.Operator
	ownlab.Lab
}

// withOwn runs the work of a subcommand. do begins its errors.
func withOwn(ctx context.Context, op *verb.Operator, do string, work func(own) error) error {
	if os.Geteuid() == 0 {
		return fault.WithHint(app.Usagef("%s: root has no lab in the background", do),
			`run "fermata lab --dir DIR", which Ctrl-C ends`)
	}
	if op.Remote.Given() {
		return fault.WithHint(app.Usagef("%s: the command is only for your own lab, and takes no --lab, "+
			"coordinator or certificate", do), `Ctrl-C ends a lab that "fermata lab --dir DIR" runs`)
	}
	lab, err := ownlab.Find(op.Env.Getenv)
	if err == nil {
		if _, applies := op.Remote.OwnLab(op.Env.Getenv); !applies {
			op.Env.Notice("a variable or this machine names another installation, so commands reach your lab only with %s",
				text.Command("--lab", lab.Dir))
		}
		err = work(own{op, lab})
	}
	return verb.Attempt(do, app.Cause(ctx, err))
}

// takeTurn waits until no other command starts or stops the lab. Closing the file ends the turn.
func (o own) takeTurn(ctx context.Context) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(o.Dir, "turn"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	told := false
	err = wait.Until(ctx, poll, func() (bool, error) {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return true, err
		}
		if !told {
			o.Env.Notice("waiting for another command, which starts or stops your lab")
		}
		told = true
		return false, nil
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", text.Shown(f.Name()), err), f.Close())
	}
	return f, nil
}
