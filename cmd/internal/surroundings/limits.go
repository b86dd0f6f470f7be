package surroundings

import (
	"fmt"
	"os/exec"

	"golang.org/x/sys/unix"

	"fermata/internal/bundled"
)

// Limit is a limit of getrlimit(2).
type Limit struct {
	Resource int    `json:"resource"`
	Soft     uint64 `json:"soft"`
	Hard     uint64 `json:"hard"`
}

// limitsOfChildren returns the limits that a child of this process gets.
func limitsOfChildren(resources []int) (limits []Limit, _ error) {
	for _, resource := range resources {
		var l unix.Rlimit
		if err := unix.Getrlimit(resource, &l); err != nil {
			return nil, fmt.Errorf("read limit %d: %w", resource, err)
		}
		// Go has raised this one to just below the hard limit, and tells only its children what it was.
		if resource == unix.RLIMIT_NOFILE && l.Cur == l.Max-1 {
			shell := exec.Command(bundled.Shell(), "-c", "ulimit -S -n")
			shell.Env = []string{}
			said, err := shell.Output()
			if err == nil {
				_, err = fmt.Sscan(string(said), &l.Cur)
			}
			if err != nil {
				return nil, fmt.Errorf("read the limit of open files: %w", err)
			}
		}
		limits = append(limits, Limit{resource, l.Cur, l.Max})
	}
	return limits, nil
}

// Set gives the limit to this process, as far as its hard limit allows.
func (l Limit) Set() error {
	var now unix.Rlimit
	err := unix.Getrlimit(l.Resource, &now)
	if err == nil {
		err = unix.Setrlimit(l.Resource, &unix.Rlimit{Cur: min(l.Soft, now.Max), Max: min(l.Hard, now.Max)})
	}
	if err != nil {
		return fmt.Errorf("set limit %d: %w", l.Resource, err)
	}
	return nil
}
