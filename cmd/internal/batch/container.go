package batch

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/upspec"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

const containerText = `With --container, the job needs no SPECIFICATION. Each of its nodes gets one
guest that runs the image, as large as the job's share of that node if that is
known, and else with 1 GiB and one processor. It can write 32 GiB, or
--disk-size.

Without a COMMAND, each guest runs the entry point. The job then succeeds if all
of them do, and copies no results. A COMMAND runs in the image's working
directory, if it has one. Files below the current directory that its arguments
name are copied, too.`

// containerFlags describe the guests of a job without a specification.
type containerFlags struct {
	upspec.Job
	transport string
}

func (f *containerFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.Memory, "memory", "", "`SIZE` of each container's memory")
	c.Flags().Uint32Var(&f.VCPUs, "vcpus", 0, "`N` processors for each container")
	c.Flags().StringVar(&f.CPU, "cpu", "", "CPU `MODEL` of QEMU for each container, or host")
	c.Flags().StringVar(&f.DiskSize, "disk-size", "", "`SIZE` of each container's disk")
	c.Flags().StringVar(&f.App, "app", "", "`NAME` of an app in a SIF")
	c.Flags().StringVar(&f.transport, "transport", "auto", "`KIND`: auto, kernel or switch")
}

func (*containerFlags) check(c *cobra.Command) error {
	for _, name := range []string{"memory", "vcpus", "cpu", "disk-size", "app", "transport"} {
		if c.Flags().Changed(name) && !c.Flags().Changed("container") {
			return errors.New(c.CommandPath() + ": --" + name + " needs --container")
		}
	}
	return nil
}

// booted is what a job has made of its containers. The attempt that boots them leaves it as a note, so that later ones
// need neither the image's source nor the kernel.
type booted struct {
	Job      string   `json:"job"` // the last that has run them
	Use      plan.Use `json:"use"`
	Settings string   `json:"settings"` // of the containers
	Written  string   `json:"written"`  // the specification with its containers
	Resolved string   `json:"resolved"` // and without
	Dir      string   `json:"dir"`      // see container.Resolved
}

// images returns the files of the guests' disks. Those of containers are named by their content.
func (b booted) images() (paths []string) {
	if s, err := spec.Stored("", []byte(b.Resolved)); err == nil {
		for _, g := range s.Guests {
			for _, d := range g.Disks {
				if d.Path != "" && !slices.Contains(paths, d.Path) {
					paths = append(paths, d.Path)
				}
			}
		}
	}
	return paths
}

// whole reports whether the guests could boot again. A purge may have emptied the cache.
func (b booted) whole() bool {
	s, err := spec.Stored("", []byte(b.Resolved))
	if err != nil {
		return false
	}
	paths := b.images()
	for _, g := range s.Guests {
		paths = append(paths, g.Kernel, g.Initrd)
	}
	return !slices.ContainsFunc(paths, func(file string) bool { _, err := os.Stat(file); return file != "" && err != nil })
}

func settingsOf(s *spec.Spec) string {
	sum := sha256.New()
	for _, g := range s.Guests {
		if c := g.Container; c != nil { // images has the content of its source
			_, _ = fmt.Fprintf(sum, "%q %q %q %q %q %d %q\n", c.Command, c.Args, c.Env, c.User, c.Dir, c.DiskBytes, *g.CloudInit)
			if c.App != "" || c.StopSignal != "" || c.StopTimeout != 0 { // the sums of older jobs lack these
				_, _ = fmt.Fprintf(sum, "%q %q %d\n", c.App, c.StopSignal, c.StopTimeout)
			}
			if keys := serviceKeysOf(c); keys != serviceKeysOf(&spec.Container{}) { // likewise
				_, _ = fmt.Fprintln(sum, keys)
			}
		}
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
}

func serviceKeysOf(c *spec.Container) string {
	written, _ := json.Marshal([]any{ // no valid value fails
		c.NoEntrypoint, c.Restart, c.Health, c.Mounts, c.Hostname, c.ExtraHosts, c.Ulimits, c.Sysctls, c.ShmBytes, c.Groups,
		c.Limits,
	})
	return string(written)
}

// containers is what an attempt knows about those of its job.
type containers struct {
	now, before booted
	unread      error // why now is only before, which may continue a checkpoint, but must not boot

	running chan booted // gets the one that the guests are made of, once they run
}

func (c *containers) runs(b booted) {
	select {
	case c.running <- b:
	default: // a restart within the attempt keeps the images
	}
}

// resolve turns the containers of a specification into guests.
func (r *runner) resolve(ctx context.Context, s *spec.Spec) (*containers, error) {
	written, err := s.Encode()
	if err != nil {
		return nil, err
	}
	// written must not depend on the transport, or a job of an earlier release would not recognise its note.
	if err := r.applyTransport(s); err != nil {
		return nil, err
	}
	use := plan.Job
	if r.apptainer != nil {
		use = plan.Exec
	} else if r.script.Command != nil {
		use = plan.Host
	}
	c := &containers{now: booted{Job: r.id, Use: use, Settings: settingsOf(s), Written: string(written)}}
	c.running = make(chan booted, 1)
	if r.inherits() {
		c.before, _ = jobstate.Load[booted](r.notes, bootedNote) // without it, the image is read again
	}
	if c.before.Resolved != "" && !c.before.whole() { // its source may be another than today's
		if err := r.refill(ctx, c.before); err != nil && ctx.Err() == nil {
			r.sayLost(err)
		}
	}
	known := c.before.Written == c.now.Written && c.before.Use == use
	if known && r.requeued && c.before.Job == r.id && c.before.whole() {
		c.now = c.before
		return c, nil
	}
	resolved, err := callerOf(r.op).Resolve(ctx, s, use)
	if err != nil && known && ctx.Err() == nil {
		c.now, c.unread = c.before, err
		return c, nil
	} else if err != nil {
		return nil, app.Cause(ctx, err)
	}
	canonical, err := s.Encode()
	c.now.Resolved, c.now.Dir = string(canonical), resolved.Dir
	return c, err
}

// initLines gets whole lines of consoles, which may begin with a guest's name, and keeps those of inits.
type initLines struct{ to io.Writer }

func (l initLines) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(plan.Prefix)) {
		return l.to.Write(line)
	}
	return len(line), nil
}

// adaptTo makes a script run where the image's own program would. The files that it names are the user's, if there are
// any, and else the image's.
func (s *script) adaptTo(c *containers) {
	if c.now.Dir != "" && !s.dirGiven {
		s.WorkDir = c.now.Dir
	}
	program := s.Command[0]
	if _, err := os.Lstat(program); errors.Is(err, fs.ErrNotExist) && path.IsAbs(s.WorkDir) &&
		strings.Contains(program, "/") && filepath.IsLocal(program) {
		s.Command = append([]string{path.Join(s.WorkDir, program)}, s.Command[1:]...)
	}
	s.TakeNamedFiles()
}

// noteContainers is called when the guests run. It fails if they are not what the job needs.
func (r *runner) noteContainers(c *containers, restarted bool) error {
	note := c.before
	switch {
	case !restarted && c.unread != nil:
		return fault.Wrap(fault.ClassOf(c.unread), c.unread, "there is no checkpoint to continue")
	case !restarted:
		note = c.now
	case note.Resolved == "": // the job that has booted them had another directory
		r.env.Notice("the guests continue from a checkpoint with its own image, which may not be this job's; %s", anew)
		c.runs(c.now)
		return nil
	case note.Use != c.now.Use && note.Use.HasCommand() && c.now.Use.HasCommand():
		return fault.WithHint(
			fault.New(fault.Mismatch, `of this job and the one of its checkpoint, only one is a "fermata run"`), anew)
	case note.Use != c.now.Use:
		return fault.WithHint(
			fault.New(fault.Mismatch, "of this job and the one of its checkpoint, only one has a COMMAND"), anew)
	case c.unread != nil:
		r.env.Notice("the guests continue with the image of their checkpoint, so this does no harm: %v", c.unread)
	case !slices.Equal(note.images(), c.now.images()):
		r.env.Notice("the guests continue from a checkpoint, so the changes to the image have no effect; %s", anew)
	case note.Settings != c.now.Settings:
		r.env.Notice("the guests continue from a checkpoint, so the changes to the containers have no effect; %s", anew)
	}
	note.Job = r.id
	c.runs(note)
	if err := jobstate.Save(r.notes, bootedNote, note); err != nil {
		r.env.Notice("cannot note the image, so later attempts will read it again: %v", err)
	}
	return nil
}

func callerOf(op *verb.Operator) container.Caller {
	return container.Caller{Env: op.Env, Remote: op.Remote, Progress: op.Progress}
}
