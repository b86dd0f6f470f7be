package labrun

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"fermata/experiments/guests"
	"fermata/experiments/result"
)

// Begin checks that this machine can run a Scratch with the guests in guestDir, and has the other
// programs that an experiment needs. It returns the experiment's result, still without rows.
func Begin[R any](ctx context.Context, name, guestDir string, programs ...string) (result.Document[R], error) {
	kernel, initrd := guests.ImageFiles(guestDir)
	if err := result.Need(append([]string{result.QEMU, Setpriv, "go"}, programs...), kernel, initrd); err != nil {
		return result.Document[R]{}, err
	}
	return result.New[R](ctx, name)
}

// Build builds the fermata binary of the working directory's module and writes it to path. The
// build tag failpoints adds failpoints. The binary has no debugging information, which halves
// the time to link it.
//
// Unlike "go build", "go run" keeps the linked binary in the build cache. Here it does not run the
// binary, but copies it with cp(1).
func Build(ctx context.Context, path string, tags ...string) error {
	return BuildWith(ctx, path, "-tags", strings.Join(tags, ","))
}

// BuildWith does the same as Build, with these flags of "go build".
func BuildWith(ctx context.Context, path string, flags ...string) error {
	line := slices.Concat([]string{"run"}, flags, // -C must come first
		[]string{"-trimpath", "-ldflags=-s -w", "-exec", "cp", "fermata/cmd/fermata", path})
	cmd := exec.CommandContext(ctx, "go", line...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build fermata: %w\n%s", err, out)
	}
	return nil
}

// Scratch is a lab in a temporary directory, usually with its own binary. It ends with this
// process.
type Scratch struct {
	*Lab
	dir string // the temporary directory
}

// NewScratch builds a binary with tags, and starts a lab with it in a new directory below
// parent. The caller must call End. After an error, nothing is left.
func NewScratch(ctx context.Context, parent, name string, nodes int, tags ...string) (*Scratch, error) {
	return NewScratchOf(ctx, parent, name, nodes, func(*Lab) {}, tags...)
}

// NewScratchOf does the same as NewScratch, but calls change before it starts the lab. If change
// sets Lab.Fermata, NewScratchOf uses that binary and builds none.
func NewScratchOf(ctx context.Context, parent, name string, nodes int, change func(*Lab), tags ...string) (_ *Scratch, err error) {
	// Keep the name short, because the paths of sockets below it are limited.
	dir, err := os.MkdirTemp(parent, "fermata-"+name+"-")
	if err != nil {
		return nil, fmt.Errorf("make scratch directory: %w", err)
	}
	s := &Scratch{dir: dir, Lab: &Lab{
		Fermata: filepath.Join(dir, "fermata"), Dir: filepath.Join(dir, "lab"), Nodes: nodes,
		Args: []string{"--log-level", "warn"}, Prefix: Tied(),
	}}
	change(s.Lab)
	defer func() {
		if err != nil {
			err = errors.Join(err, s.End())
		}
	}()
	if s.Fermata == filepath.Join(dir, "fermata") { // change has not set a binary
		if err := Build(ctx, s.Fermata, tags...); err != nil {
			return nil, err
		}
	}
	if err := os.Mkdir(s.Dir, 0o700); err != nil {
		return nil, err
	}
	return s, s.Start(ctx)
}

// Bring creates a cluster and starts it with these flags.
func (s *Scratch) Bring(ctx context.Context, clusterName, spec string, flags ...string) error {
	path := filepath.Join(s.dir, "cluster.yaml")
	if err := os.WriteFile(path, []byte(spec), 0o600); err != nil {
		return err
	}
	for _, args := range [][]string{{"cluster", "create", "-f", path}, append([]string{"cluster", "start", clusterName}, flags...)} {
		if err := s.Command(ctx, io.Discard, nil, args...); err != nil {
			return err
		}
	}
	return nil
}

// End stops the lab and removes its directory. It returns an error if the lab left anything
// behind.
func (s *Scratch) End() error {
	return errors.Join(s.CheckNothingLeft(), os.RemoveAll(s.dir))
}
