package repo

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
)

func newRepoKeyCommand(o *operator) *cobra.Command {
	return verb.Group("key", "Manage the keys of an encrypted repository",
		newRepoKeyCreateCommand(o),
		newRepoKeyListCommand(o),
		newRepoKeyAddCommand(o),
		newRepoKeyRemoveCommand(o),
	)
}

// madeKey is the output of "repo key create".
type madeKey struct {
	ID   string `json:"id"`
	File string `json:"file"`
}

// WriteTable writes the ID and the file of the key.
func (d madeKey) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("id", d.ID)
	f.Add("file", d.File)
	return f.Write(w)
}

func newRepoKeyCreateCommand(o *operator) *cobra.Command {
	c := &cobra.Command{
		Use:   "create FILE",
		Short: "Create a key and write it to a file",
		Long: `Create a key and write it to a file that only its owner can read. An existing
file is never replaced. Keep a copy elsewhere: without a key, an encrypted
repository is lost.`,
		Example: "  fermata repo key create /etc/fermata/repository.key\n  fermata repo create /shared/fermata --key-file /etc/fermata/repository.key",
		Args:    verb.Names("FILE"),
		RunE: func(_ *cobra.Command, args []string) error {
			key, err := seal.NewKey(nil)
			if err != nil {
				return err
			}
			err = writeWhole(args[0], func(w io.Writer) error {
				_, err := io.WriteString(w, key.Text())
				return err
			})
			if err != nil {
				return err
			}
			return o.Print(madeKey{ID: key.ID(), File: args[0]})
		},
	}
	verb.Format(c, &o.Format)
	return c
}

func newRepoKeyListCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	c := &cobra.Command{
		Use:   "list",
		Short: "List the keys that open the repository",
		Long: `List the IDs of the keys that open the repository. The key that this command
used is marked.`,
		Example: "  fermata repo key list",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return o.onRepository(c.Context(), &f, "list keys", "the command ends", func(_ context.Context, r *repository.Repository, _ *meter) error {
				return o.printKeys(r)
			})
		},
	}
	f.add(c)
	return o.Follows(c)
}

func (o *operator) printKeys(r *repository.Repository) error {
	ids, err := r.Keys()
	if err != nil {
		return err
	}
	return o.Print(view.OfRepoKeys(ids, r.KeyID()))
}

func newRepoKeyAddCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var next config.Key
	c := &cobra.Command{
		Use:   "add --new-key-file FILE",
		Short: "Add a key that opens the repository",
		Long: `Add a key that opens the repository. The keys that it already has keep working,
and stored data does not change.

To replace a key, add the new one, name it in the configuration of all daemons,
restart them, and remove the old key.`,
		Example: `  fermata repo key create /etc/fermata/next.key
  fermata repo key add --new-key-file /etc/fermata/next.key
  fermata repo key remove 6bd4c2a09f1e3375 --key-file /etc/fermata/next.key`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			key, err := next.Load(c.Context())
			if err == nil && key == nil {
				err = app.Usagef("name the key to add with --new-key-file or --new-key-command")
			}
			if err != nil {
				return err
			}
			return o.onRepository(c.Context(), &f, "add key", "the key may have been added already", func(_ context.Context, r *repository.Repository, _ *meter) error {
				if err := r.AddKey(*key); err != nil {
					return err
				}
				return o.printKeys(r)
			})
		},
	}
	f.add(c)
	addKeyFlags(c, &next, "new-", "the key to add")
	return o.Follows(c)
}

func newRepoKeyRemoveCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	c := &cobra.Command{
		Use:   "remove KEY",
		Short: "Revoke a key",
		Long: `Revoke a key, so that it no longer opens the repository. KEY is its ID, as shown
by "fermata repo key list". You cannot revoke the key that this command itself
uses, so one key always remains.

The keys protect a data key, which does not change. Anyone who has used the
revoked key may have kept the data key and can then still read the repository.
To prevent this, copy the checkpoints that you need to a new repository.`,
		Example: "  fermata repo key remove 6bd4c2a09f1e3375",
		Args:    verb.Names("KEY"),
		RunE: func(c *cobra.Command, args []string) error {
			return o.onRepository(c.Context(), &f, "remove key", "the key may have been removed already", func(_ context.Context, r *repository.Repository, _ *meter) error {
				if err := r.RemoveKey(args[0]); err != nil {
					return err
				}
				return o.printKeys(r)
			})
		},
	}
	f.add(c)
	return o.Confirms(o.Follows(c), func(args []string) string {
		return "this revokes key " + args[0] + ", which will no longer open the repository"
	})
}
