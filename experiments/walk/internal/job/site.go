package job

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// jobSite is where a job finds its coordinator and agents.
type jobSite interface {
	// begin returns the command of an attempt, and end cleans up after that has ended.
	begin(id string, args ...string) (*exec.Cmd, error)
	end(id string) error
	// command runs Fermata against the coordinator of the present attempt.
	command(args ...string) error
	prune() error
	// judge looks at what the job has left outside its directory.
	judge() error
}

// installedSite is the walk's own installation.
type installedSite struct{ *batchJob }

func (s installedSite) begin(id string, args ...string) (*exec.Cmd, error) {
	return s.Rig.RunCommand(s.Ctx, s.verb, id, s.dir, args...), s.Rig.BeginJob(s.Ctx, id)
}

func (s installedSite) end(id string) error          { return s.Rig.EndJob(s.Ctx, id) }
func (s installedSite) command(args ...string) error { return s.Command("%s", strings.Join(args, " ")) }
func (s installedSite) prune() error                 { return s.Command("repo prune --compact-below 0.99") }
func (installedSite) judge() error                   { return nil } // the walk's audit does

// ownSite is what a job brings along.
type ownSite struct {
	*batchJob
	id string // of the latest attempt
}

func (s *ownSite) private() string { return s.Rig.Path(s.key, "private") }

func (s *ownSite) begin(id string, args ...string) (*exec.Cmd, error) {
	s.id = id
	err := errors.Join(os.MkdirAll(s.private(), 0o700), os.Chown(s.private(), rig.JobUser, rig.JobUser))
	return s.Rig.OwnRunCommand(s.Ctx, id, s.dir, s.private(), args...), err
}

func (s *ownSite) end(string) error {
	return s.Await(s.Ctx, model.Leak, func() error {
		if left := s.Rig.JobProcesses(); len(left) > 0 {
			return fmt.Errorf("the job has left %q", left)
		}
		return nil
	})
}

func (s *ownSite) command(args ...string) error {
	if err := s.Rig.InJob(s.Ctx, s.id, args...); err != nil {
		return model.FailedStep.Found("%v", err)
	}
	return nil
}

func (s *ownSite) prune() error {
	repository := filepath.Join(s.private(), "jobs", s.key, "repository")
	return s.command("repo", "prune", "--compact-below", "0.99", "--repository", repository)
}

func (s *ownSite) judge() error {
	for _, dir := range []string{filepath.Join(s.private(), "jobs"), s.Rig.JobTemp()} {
		if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
			return model.Leak.Found("the job has left %v in %s: %v", left, dir, err)
		}
	}
	return nil
}
