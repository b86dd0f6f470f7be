package qmp

import (
	"context"
	"os"
)

// RunState is the answer to query-status.
type RunState struct {
	Running bool   `json:"running"`
	Status  string `json:"status"` // QEMU's name for the state: running, paused, inmigrate, ...
}

// QueryStatus returns the guest's run state.
func (c *Client) QueryStatus(ctx context.Context) (RunState, error) {
	var s RunState
	err := c.Execute(ctx, "query-status", nil, &s)
	return s, err
}

// Stop stops the vCPUs and drains block I/O.
func (c *Client) Stop(ctx context.Context) error { return c.Execute(ctx, "stop", nil, nil) }

// Cont resumes the vCPUs. If QEMU is still waiting for an incoming migration,
// Cont returns at once, and the guest starts when the migration has completed.
func (c *Client) Cont(ctx context.Context) error { return c.Execute(ctx, "cont", nil, nil) }

// GetFD duplicates a descriptor into QEMU under a name, for use in a URI fd:NAME.
// It replaces an earlier descriptor with the same name. The caller keeps file.
func (c *Client) GetFD(ctx context.Context, name string, file *os.File) error {
	return c.ExecuteWithFile(ctx, "getfd", map[string]string{"fdname": name}, nil, file)
}

// CloseFD closes a descriptor in QEMU that was passed with GetFD and not used.
func (c *Client) CloseFD(ctx context.Context, name string) error {
	return c.Execute(ctx, "closefd", map[string]string{"fdname": name}, nil)
}

// FDSet is a set of one descriptor in QEMU, created by AddFD.
type FDSet struct {
	ID int `json:"fdset-id"` // QEMU opens the set as the path /dev/fdset/ID
	FD int `json:"fd"`       // the descriptor's number in QEMU's process
}

// AddFD duplicates a descriptor into a new set in QEMU. The caller keeps file.
func (c *Client) AddFD(ctx context.Context, file *os.File) (set FDSet, err error) {
	err = c.ExecuteWithFile(ctx, "add-fd", nil, &set, file)
	return set, err
}

// AddLabelledFD is AddFD for a set that RemoveLabelledFDs finds.
func (c *Client) AddLabelledFD(ctx context.Context, file *os.File, label string) (set FDSet, err error) {
	err = c.ExecuteWithFile(ctx, "add-fd", map[string]string{"opaque": label}, &set, file)
	return set, err
}

// RemoveLabelledFDs removes all sets with a label.
func (c *Client) RemoveLabelledFDs(ctx context.Context, label string) error {
	var sets []struct {
		FDSet
		FDs []struct{ Opaque string }
	}
	err := c.Execute(ctx, "query-fdsets", nil, &sets)
	for _, set := range sets {
		if err == nil && len(set.FDs) == 1 && set.FDs[0].Opaque == label {
			err = c.RemoveFD(ctx, set.FDSet)
		}
	}
	return err
}

// RemoveFD removes a set that AddFD created. Files that QEMU has opened through
// the set stay open.
func (c *Client) RemoveFD(ctx context.Context, set FDSet) error {
	return c.Execute(ctx, "remove-fd", map[string]int{"fdset-id": set.ID}, nil)
}
