// Package imagestore asks the user's Docker or Podman for images. It runs their commands, which know the user's
// contexts, sockets and storage.
package imagestore

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// patience bounds a question, so that a daemon that hangs does not hang us.
const patience = time.Minute

// Store is a program that keeps images.
type Store struct{ program, transport string }

// stores has the transports of containers-transports(5).
var stores = []Store{{"docker", "docker-daemon"}, {"podman", "containers-storage"}}

// Installed returns those in PATH.
func Installed() (all []Store) {
	for _, s := range stores {
		if _, err := exec.LookPath(s.program); err == nil {
			all = append(all, s)
		}
	}
	return all
}

// Parse reads what Source returns, also without the slashes.
func Parse(source string) (_ Store, image string, is bool) {
	for _, s := range stores {
		if rest, is := strings.CutPrefix(source, s.transport+":"); is {
			return s, strings.TrimPrefix(rest, "//"), true
		}
	}
	return Store{}, "", false
}

// Source returns the name that an image of the store has in a specification.
func (s Store) Source(image string) string { return s.transport + "://" + image }

// String returns the name of the program.
func (s Store) String() string { return s.program }

// Command returns a command of the program, which may tidy up when ctx ends.
func (s Store) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, s.program, args...)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(os.Interrupt) }, 5*time.Second
	return cmd
}

func (s Store) run(ctx context.Context, out io.Writer, args ...string) error {
	var said strings.Builder
	cmd := s.Command(ctx, args...)
	cmd.Stdout, cmd.Stderr = out, &said
	switch err := cmd.Run(); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("%s %s: %w", s, args[0], ctx.Err())
	default:
		class, why := fault.Unavailable, cmp.Or(strings.Join(strings.Fields(said.String()), " "), err.Error())
		if regexp.MustCompile(`(?i)no such (image|object)|image not known`).MatchString(why) {
			class = fault.NotFound
		}
		return fault.New(class, "%s %s: %s", s, args[0], text.Shown(text.Clip(why, 500)))
	}
}

func (s Store) ask(ctx context.Context, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var out strings.Builder
	err := s.run(ctx, &out, args...)
	return strings.TrimSpace(out.String()), err
}

// Check returns an error unless the store answers.
func (s Store) Check(ctx context.Context) error {
	_, err := s.ask(ctx, "version")
	return err
}

// ID returns the SHA-256 that identifies an image, in hexadecimal. If the store lacks it, the class is not found.
func (s Store) ID(ctx context.Context, image string) (string, error) {
	if !strings.Contains(path.Base(image), ":") { // a name such as db would also match the beginning of an ID
		image += ":latest"
	}
	id, err := s.ask(ctx, "inspect", "--type=image", "--format={{.Id}}", "--", image)
	if id = strings.TrimPrefix(id, "sha256:"); err == nil && !regexp.MustCompile(`^[0-9a-f]{64}$`).MatchString(id) {
		err = fault.New(fault.Mismatch, "%s inspect: %q is not the ID of an image", s, text.Clip(id, 100))
	}
	return id, err
}

// Save writes the archive of an image.
func (s Store) Save(ctx context.Context, id string, to io.Writer) error {
	return s.run(ctx, to, "save", "sha256:"+id)
}
