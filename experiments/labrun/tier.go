package labrun

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// TierDir returns the directory of a node's tier in a lab with --tier, as cmd/internal/lab computes it.
func (l *Lab) TierDir(node string) string { return filepath.Join(l.MemoryDir(), node+".tier") }

// WipeNodes is KillNode for machines that lose their tiers, too. Plug brings each back with an empty one.
func (l *Lab) WipeNodes(ctx context.Context, guests []Placed, nodes ...string) error {
	// The lab would start new agents, which could still find the tiers.
	if err := syscall.Kill(l.PID(), syscall.SIGSTOP); err != nil {
		return err
	}
	var errs []error
	for _, node := range nodes {
		agent, _ := l.AgentPID(node) // KillNode reports the error
		_, err := l.KillNode(ctx, node, guests)
		if err == nil {
			err = Poll(ctx, endBudget, "the agent of "+node+" to end", func() (bool, error) { return !alive(agent), nil })
		}
		errs = append(errs, err, os.RemoveAll(l.TierDir(node)))
	}
	return errors.Join(append(errs, syscall.Kill(l.PID(), syscall.SIGCONT))...)
}
