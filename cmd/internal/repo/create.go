package repo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
)

// created is the output of "repo create".
type created struct {
	Dir       string `json:"directory"`
	Encrypted bool   `json:"encrypted"`
}

// WriteTable writes one sentence.
func (d created) WriteTable(w io.Writer) error {
	kind := "repository"
	if d.Encrypted {
		kind = "encrypted repository"
	}
	_, err := fmt.Fprintf(w, "created %s %s\n", kind, render.Clean(d.Dir))
	return err
}

func newRepoCreateCommand(o *operator) *cobra.Command {
	var stripe, owner string
	var key config.Key
	c := &cobra.Command{
		Use:   "create DIRECTORY",
		Short: "Create an empty repository",
		Long: `Create an empty repository. Do this once, before you start the coordinators.
They create one only at their very first start. After that, a directory without
a repository usually means that its file system is not mounted.

On some file systems, you have to choose the layout of a directory before you
write files to it. For these, give a command with --stripe-command. Fermata runs
it with the directory for the packs as its last argument. Its subdirectories
inherit the layout.

With a key (see "fermata repo key create"), everything in the repository is
encrypted.

If the file system squashes root on some machines, name a user with --account,
and run the command where root is not squashed. Programs that run as root then
use the repository as that user, on all machines.`,
		Example: `  fermata repo create /archive/fermata --key-file /etc/fermata/archive.key
  fermata repo create /lustre/vms --stripe-command 'lfs setstripe -c 8 -S 4M'`,
		Args: verb.Names("DIRECTORY"),
		RunE: func(c *cobra.Command, args []string) error {
			k, err := key.Load(c.Context())
			if err != nil {
				return err
			}
			cfg := repository.Config{Dir: args[0], Key: k}
			if words := strings.Fields(stripe); len(words) > 0 {
				cfg.PrepareDir = func(ctx context.Context, dir string) error {
					out, err := exec.CommandContext(ctx, words[0], append(words[1:], dir)...).CombinedOutput()
					if err != nil {
						return fault.Wrap(fault.Invalid, err, "--stripe-command: %s", strings.TrimSpace(string(out)))
					}
					return nil
				}
			}
			if owner != "" {
				if err := makeDirFor(owner, cfg.Dir); err != nil {
					return err
				}
			}
			if err := Create(c.Context(), cfg); err != nil {
				return app.Cause(c.Context(), err)
			}
			return o.Print(created{Dir: cfg.Dir, Encrypted: k != nil})
		},
	}
	c.Flags().StringVar(&stripe, "stripe-command", "", "`command` that sets the striping of a directory")
	c.Flags().StringVar(&owner, "account", "", "`user` as whom root uses the repository")
	addKeyFlags(c, &key, "", "the key to encrypt with")
	return o.Reads(c)
}

// Create creates an empty repository.
func Create(ctx context.Context, cfg repository.Config) error {
	if err := CheckCreatable(cfg.Dir); err != nil {
		return err
	}
	r, err := repository.Create(ctx, cfg)
	if err == nil {
		err = r.KeepReserve(ctx)
	}
	if errors.Is(err, fs.ErrPermission) && fault.ClassOf(err) == fault.Internal {
		return fault.Wrap(fault.Denied, err, "")
	}
	return err
}

// CheckCreatable says why this user cannot create a repository in dir. It changes nothing.
func CheckCreatable(dir string) error {
	const op = "create repository %s: %s"
	written := dir
	info, err := os.Stat(written)
	if errors.Is(err, fs.ErrNotExist) {
		written = filepath.Dir(filepath.Clean(dir))
		info, err = os.Stat(written)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fault.WithHint(fault.New(fault.NotFound, op+" does not exist", dir, written),
			"mount its file system, or create it")
	case errors.Is(err, unix.ENOTDIR):
		return fault.New(fault.Invalid, op+" is not a directory", dir, "a part of the path")
	case err == nil && !info.IsDir():
		return fault.New(fault.Invalid, op+" is not a directory", dir, written)
	case err == nil:
		err = unix.Faccessat(unix.AT_FDCWD, written, unix.W_OK|unix.X_OK, unix.AT_EACCESS)
	}
	if errors.Is(err, fs.ErrPermission) {
		return fault.WithHint(fault.New(fault.Denied, op+" is not writable for user %d", dir, written, os.Geteuid()),
			"change its owner or mode; on NFS with root_squash, root writes as nobody")
	}
	if err != nil {
		return fmt.Errorf(op+": %w", dir, written, err)
	}
	return nil
}
