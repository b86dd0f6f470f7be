// Package ulimit gives the program limits of its own. The init cannot pass them on, because they would bind it, too.
package ulimit

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
)

// Argument is the subcommand of the init's program that calls Apply, and becomes the command that this returns.
const Argument = "ulimit"

// Allow raises the hard limits of this process, so that its children can take theirs as any user.
func Allow(limits []plan.Ulimit) error {
	for _, l := range limits {
		var now unix.Rlimit
		err := unix.Getrlimit(l.Resource, &now)
		if err == nil && l.Hard > now.Max {
			if l.Resource == unix.RLIMIT_NOFILE {
				_ = os.WriteFile("/proc/sys/fs/nr_open", fmt.Append(nil, l.Hard), 0) // or the next step fails
			}
			err = unix.Setrlimit(l.Resource, &unix.Rlimit{Cur: now.Cur, Max: l.Hard})
		}
		if err != nil {
			return fmt.Errorf("raise the ulimit %s: %w", l.Name, err)
		}
	}
	return nil
}

// Around returns a command that runs another one with limits.
func Around(command []string, limits []plan.Ulimit) []string {
	written, _ := json.Marshal(limits) // numbers and texts never fail
	return append([]string{plan.Init, Argument, string(written)}, command...)
}

// Apply takes the arguments behind Argument.
func Apply(args []string) (command []string, _ error) {
	var limits []plan.Ulimit
	if len(args) < 2 || json.Unmarshal([]byte(args[0]), &limits) != nil {
		return nil, errors.New("want limits and a command")
	}
	for _, l := range limits {
		if err := unix.Setrlimit(l.Resource, &unix.Rlimit{Cur: l.Soft, Max: l.Hard}); err != nil {
			return nil, fmt.Errorf("set the ulimit %s: %w", l.Name, err)
		}
	}
	return args[1:], nil
}
