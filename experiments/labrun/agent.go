package labrun

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/failpoint"
)

// serveBudget limits how long a new agent may take to serve its guests.
const serveBudget = time.Minute

// AgentPID returns the process ID of a node's agent.
func (l *Lab) AgentPID(node string) (int, error) {
	return readPID("agent of "+node, filepath.Join(l.Dir, "nodes", node, "agent.pid"))
}

// DataPlanePID returns the process ID of a node's data plane.
func (l *Lab) DataPlanePID(node string) (int, error) {
	return readPID("data plane of "+node, filepath.Join(l.Dir, "nodes", node, "state", "data-plane.pid"))
}

// CoordinatorPID returns the process ID of the coordinator.
func (l *Lab) CoordinatorPID() (int, error) {
	return readPID("coordinator", filepath.Join(l.Dir, "coordinator", "coordinator.pid"))
}

func readPID(what, path string) (int, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, fmt.Errorf("find %s: %w", what, err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return 0, fmt.Errorf("find %s: %w", what, err)
	}
	return pid, nil
}

// ProcessState returns the letter for the state of a process (proc(5)), or 0 if the process
// does not exist.
func ProcessState(pid int) byte {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(b), ") ")
	if rest == "" {
		return 0
	}
	return rest[0]
}

// RenewAgent kills a node's agent, which the lab replaces. It waits until the new agent
// serves and all count guests of the cluster are running. If plan is not empty, it arms the
// failpoints in plan for the new agent. This needs a binary with the build tag failpoints.
func (l *Lab) RenewAgent(ctx context.Context, node, plan, clusterName string, count int) error {
	file := filepath.Join(l.Dir, "nodes", node, "state", failpoint.FileName)
	if plan != "" {
		if err := os.WriteFile(file, []byte(plan), 0o600); err != nil {
			return fmt.Errorf("write failpoints for the agent: %w", err)
		}
	}
	pid, err := l.AgentPID(node)
	if err != nil {
		return err
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		return fmt.Errorf("kill agent of %s: %w", node, err)
	}
	if err := l.AwaitNewAgent(ctx, node, pid); err != nil {
		return err
	}
	if err := l.AwaitRunning(ctx, clusterName, count); err != nil {
		return err
	}
	if _, err := os.Stat(file); plan != "" && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("the agent of %s has not read its failpoints: %w", node, err)
	}
	return nil
}

// AwaitNewAgent waits until the lab has replaced a node's agent. before is the process ID of the
// previous one.
func (l *Lab) AwaitNewAgent(ctx context.Context, node string, before int) error {
	return Poll(ctx, serveBudget, "the new agent of "+node, func() (bool, error) {
		now, err := l.AgentPID(node)
		return err == nil && now != before, nil
	})
}

// AwaitRunning waits until count guests of a cluster are running. The agents of their nodes
// then serve.
func (l *Lab) AwaitRunning(ctx context.Context, clusterName string, count int) error {
	return Poll(ctx, serveBudget, "all agents to serve", func() (bool, error) {
		c, err := l.Cluster(ctx, clusterName)
		if err != nil {
			return false, nil
		}
		running := 0
		for _, g := range c.GetGuests() {
			if g.GetState() == api.GuestState_GUEST_STATE_RUNNING {
				running++
			}
		}
		return running == count, nil
	})
}
