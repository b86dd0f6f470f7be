package batch

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/container"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/upspec"
	"fermata/coordinator/spec"
	"fermata/internal/atomicfile"
	"fermata/protocol/fault"
)

const containerText = `With --container, the job needs no SPECIFICATION. Each of its nodes gets one
guest that runs the image, as large as the allocation if that is known, and else
with 1 GiB and one processor. It can write 32 GiB, or --disk-size.

Without a COMMAND, each guest runs the entry point. The job then succeeds if all
of them do, and copies no results. A COMMAND runs in the image's working
directory, if it has one. Programs that its arguments name as ./FILE are copied,
too.`

// containerFlags describe the guests of a job without a specification.
type containerFlags struct{ upspec.Job }

func (f *containerFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.Image, "container", "", "`IMAGE` to run instead of a specification")
	c.Flags().StringVar(&f.Memory, "memory", "", "`SIZE` of each container's memory")
	c.Flags().Uint32Var(&f.VCPUs, "vcpus", 0, "`N` processors for each container")
	c.Flags().StringVar(&f.DiskSize, "disk-size", "", "`SIZE` of each container's disk")
}

func (*containerFlags) check(c *cobra.Command) error {
	for _, name := range []string{"memory", "vcpus", "disk-size"} {
		if c.Flags().Changed(name) && !c.Flags().Changed("container") {
			return errors.New(c.CommandPath() + ": --" + name + " needs --container")
		}
	}
	return nil
}

// booted is what a job has made of its containers. The attempt that boots them leaves it as a note, so that later ones
// need neither the image's source nor the kernel.
type booted struct {
	Job      string `json:"job"`
	Written  string `json:"written"`  // the specification with its containers
	Resolved string `json:"resolved"` // and without
	Dir      string `json:"dir"`      // see container.Resolved
}

func (r *runner) bootedFile() string { return filepath.Join(r.stateDir(), "containers.json") }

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
	return !slices.ContainsFunc(paths, func(path string) bool { _, err := os.Stat(path); return path != "" && err != nil })
}

// containers is what an attempt knows about those of its job.
type containers struct {
	now, before booted
	unread      error // why now is only before, which may continue a checkpoint, but must not boot
}

// resolve turns the containers of a specification into guests.
func (r *runner) resolve(ctx context.Context, s *spec.Spec) (*containers, error) {
	written, err := s.Encode()
	if err != nil {
		return nil, err
	}
	use := plan.Job
	if r.script.Command != nil {
		use = plan.Host
	}
	c := &containers{now: booted{Job: r.id, Written: fmt.Sprintf("# %s\n%s", use, written)}}
	if note, err := os.ReadFile(r.bootedFile()); err != nil || r.request.Fresh || json.Unmarshal(note, &c.before) != nil {
		c.before = booted{}
	}
	known := c.before.Written == c.now.Written
	if known && r.requeued && c.before.Job == r.id && c.before.whole() {
		c.now = c.before
		return c, nil
	}
	resolved, err := container.Resolve(ctx, r.op, s, use)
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

// configureContainers lets an attempt note the containers, and show what their inits say even without the consoles.
func (r *runner) configureContainers(cfg *attempt.Config) {
	cfg.Began = func(restarted bool) error { return r.began(r.containers, restarted) }
	if cfg.Console == io.Discard {
		cfg.Console = initLines{r.env.Stderr}
	}
}

// initLines gets whole lines of consoles, which may begin with a guest's name, and keeps those of inits.
type initLines struct{ to io.Writer }

func (l initLines) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(plan.Prefix)) {
		return l.to.Write(line)
	}
	return len(line), nil
}

// adaptTo makes a script run where the image's own program would, with the programs that its arguments name.
func (s *script) adaptTo(c *containers) {
	if c.now.Dir != "" && !s.dirGiven {
		s.WorkDir = c.now.Dir
	}
	for _, word := range s.Command[1:] {
		info, err := os.Stat(word)
		if strings.HasPrefix(word, "./") && filepath.IsLocal(word) && err == nil && info.Mode().IsRegular() &&
			info.Mode()&0o111 != 0 {
			s.In = append(s.In, word)
		}
	}
}

// began is called when the guests run. It fails if they have booted an image that may be outdated.
func (r *runner) began(c *containers, restarted bool) error {
	switch {
	case restarted && c.unread != nil:
		r.env.Notice("the guests continue with the image of their checkpoint, so this does no harm: %v", c.unread)
	case restarted && c.before.Resolved != "" && !slices.Equal(c.before.images(), c.now.images()):
		r.env.Notice("the guests continue from a checkpoint, so the changes to the image have no effect; " +
			"to begin anew, submit a job with --fresh")
	case restarted:
	case c.unread != nil:
		return fault.Wrap(fault.ClassOf(c.unread), c.unread, "there is no checkpoint to continue")
	default:
		note, err := json.Marshal(c.now)
		if err == nil {
			err = errors.Join(os.MkdirAll(r.stateDir(), 0o700), atomicfile.Write(r.bootedFile(), note, atomicfile.Options{}))
		}
		if err != nil {
			r.env.Notice("cannot note the image, so later attempts will read it again: %v", err)
		}
	}
	return nil
}
