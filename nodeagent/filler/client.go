package filler

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/internal/daemonlog"
	"fermata/nodeagent/internal/helperproc"
	"fermata/nodeagent/pager"
	"fermata/protocol/wait"
	"fermata/vmm/qmp"
)

const (
	// Verb is the argument with which the agent's binary runs Main.
	Verb = "disk-filler"

	// These files lie beside the directory of all guests. The process holds a lock on the second.
	socketName = "disk-filler.sock"
	lockName   = "disk-filler.lock"

	// callBudget bounds a call, and the start or the end of the process. None of them involves the
	// repository.
	callBudget = 10 * time.Second
	// idleBudget bounds the wait for the end of a process without jobs. A repository that hangs can delay
	// it for ever.
	idleBudget = 500 * time.Millisecond
	// processPoll is the interval between two looks at a process that starts or ends.
	processPoll = 5 * time.Millisecond
)

func beside(guestsDir, name string) string { return filepath.Join(filepath.Dir(guestsDir), name) }

// Settings are what the agent sends with each call.
type Settings struct {
	Repository     string `json:"repository"`       // its directory; empty: the agent cannot open it yet
	Key            string `json:"key"`              // text of its key, which is never stored; empty: none
	BytesPerSecond int64  `json:"bytes_per_second"` // limit for the background; 0: none
	Tier           string `json:"tier,omitempty"`   // see repository.Config.TierDir
	Pace           Pace   `json:"pace"`
}

// Report describes a job.
type Report struct {
	Disk         string `json:"disk"`
	Writable     bool   `json:"writable"`
	Served       bool   `json:"served"`   // QEMU can connect
	Complete     bool   `json:"complete"` // QEMU can use the file itself
	MissingBytes int64  `json:"missing_bytes"`
	Problem      string `json:"problem"` // why data does not arrive, and what to do; or empty
	// Dormant is set if the problem is damage in a base image, and no request waits. A checkpoint can
	// then still save the guest's work.
	Dormant bool `json:"dormant"`

	Memory pager.Progress `json:"memory,omitzero"` // of a job for memory, whose Disk is empty
}

// request is what a call sends.
type request struct {
	Settings
	daemonlog.Style
}

// answer is the answer to a call.
type answer struct {
	Version int               `json:"version"`
	Jobs    map[string]Report `json:"jobs"` // by directory
}

// Client controls the filler of a node.
//
// Concurrency: one call at a time.
type Client struct {
	GuestsDir string // parent of the guests' directories
	Log       hclog.Logger
}

// Sync makes the process serve exactly the jobs that exist, and returns their reports by directory.
// It starts the process if necessary, replaces it if it does not answer, and ends it if there is no job.
func (c Client) Sync(ctx context.Context, s Settings) (map[string]Report, error) {
	dirs, err := allJobs(c.GuestsDir)
	if err != nil {
		return nil, err
	}
	if len(dirs) == 0 {
		ctx, cancel := context.WithTimeout(ctx, idleBudget)
		defer cancel()
		_ = c.Kill(ctx) // only a successor must wait for its end
		return nil, nil
	}
	reports, cause := c.call(ctx, s)
	if cause == nil || ctx.Err() != nil {
		return reports, cause
	}
	if !errors.Is(cause, fs.ErrNotExist) {
		c.Log.Warn("replacing the disk filler", "reason", cause)
	}
	if err := c.Kill(ctx); err != nil {
		return nil, err
	}
	if reports, err = c.start(ctx, s); err != nil {
		return nil, fmt.Errorf("start the disk filler: %w", err)
	}
	return reports, nil
}

func (c Client) call(ctx context.Context, s Settings) (map[string]Report, error) {
	ctx, cancel := context.WithTimeout(ctx, callBudget)
	defer cancel()
	conn, err := qmp.Connect(ctx, beside(c.GuestsDir, socketName))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	var a answer
	err = wait.ForIO(ctx, conn.SetDeadline, func() error {
		if err := json.NewEncoder(conn).Encode(request{s, daemonlog.Current()}); err != nil {
			return err
		}
		return json.NewDecoder(conn).Decode(&a)
	})
	if err == nil && a.Version != callVersion {
		err = fmt.Errorf("it has version %d, want %d", a.Version, callVersion)
	}
	return a.Jobs, err
}

// start starts the process, and makes the first call.
func (c Client) start(ctx context.Context, s Settings) (reports map[string]Report, err error) {
	cmd := helperproc.Command(helperproc.Self, Verb, c.GuestsDir)
	if err := helperproc.Start(cmd); err != nil {
		return nil, err
	}
	c.Log.Info("disk filler started", "pid", cmd.Process.Pid)
	ctx, cancel := context.WithTimeout(ctx, callBudget)
	defer cancel()
	ctx = helperproc.Reap(ctx, cmd)
	err = wait.Until(ctx, processPoll, func() (bool, error) {
		var failure error
		reports, failure = c.call(ctx, s)
		return failure == nil, nil
	})
	return reports, err
}

// Kill kills the process, if there is one, and waits until it can no longer write to any file.
func (c Client) Kill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callBudget)
	defer cancel()
	err := wait.Until(ctx, processPoll, func() (bool, error) {
		pid, err := c.PID()
		if pid > 0 {
			_ = unix.Kill(pid, unix.SIGKILL) // it may have ended meanwhile
		}
		return pid == 0, err
	})
	if err != nil {
		return fmt.Errorf("end the disk filler: %w", err)
	}
	return os.RemoveAll(beside(c.GuestsDir, socketName))
}

// PID returns the ID of the process, or 0 if there is none.
func (c Client) PID() (int, error) {
	f, err := os.Open(beside(c.GuestsDir, lockName))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_GETLK, &lock); err != nil || lock.Type == unix.F_UNLCK {
		return 0, err
	}
	return int(lock.Pid), nil
}
