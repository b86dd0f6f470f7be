package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/container"
	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/internal/provenance"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const refillHelp = `Bring back what a purge has taken from the cache of containers: the images,
kernels and RAM disks of a cluster, or of a checkpoint such as sim@7. Files that
are still there are verified. Guests may keep running. Run the command as the
user who has created the cluster.

An image comes from the source that the cluster has recorded: a path, or a name
in a registry with its digest. If that has moved, or if an older release has
created the cluster, name it with --from. A source that now has other content is
refused, and the cache stays as it was.

The files that a container binds come from their paths. If they have changed,
they come from a checkpoint, provided that this machine can read the repository.

A kernel and its RAM disk are needed only for "fermata cluster start". They are
made again, or taken from a checkpoint if this machine can read the repository.
If neither gives the same bytes, as after an upgrade, the cluster gets those of
today, and the output calls them renewed. Restarts are not affected by that.

With --repository, a checkpoint needs no coordinator. A batch job refills its
cache by itself.`

// Repository reads checkpoints without a coordinator.
type Repository interface {
	// AddFlags adds those that say where it is, and Named reports whether one does.
	AddFlags(*cobra.Command)
	Named() bool
	Spec(context.Context, checkpointid.ID) ([]byte, error)
	BootFiles(ctx context.Context, id checkpointid.ID, guest string) (kernel, initrd []byte, err error)
	BoundFiles(ctx context.Context, id checkpointid.ID, guest string, to *os.File) error
}

func newRefillCommand(op *verb.Operator, repository Repository) *cobra.Command {
	var from []string
	c := &cobra.Command{
		Use:   "refill CLUSTER[@EPOCH]",
		Short: "Bring back what a purge has taken from the cache",
		Long:  refillHelp,
		Example: `  fermata container refill sim
  fermata container refill sim@7 --from /archive/solver.sif`,
		Args: verb.Names("CLUSTER"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			t := target{op: op, repository: repository, id: checkpointid.ID{Cluster: args[0]}}
			if strings.Contains(args[0], "@") {
				if t.id, err = checkpointid.Parse(args[0]); err != nil {
					return err
				}
			}
			op.Env.OnInterrupt("what is back stays; repeat the command for the rest")
			all, err := t.refill(c.Context(), container.Refill{Caller: callerOf(op), From: from})
			if err != nil {
				return verb.Attempt("refill the cache for "+text.Shown(args[0]), app.Cause(c.Context(), err))
			}
			return op.Print(refilled{all})
		},
	}
	c.Flags().StringArrayVar(&from, "from", nil, "`SOURCE` of an image (repeatable)")
	repository.AddFlags(c)
	return op.Follows(c)
}

// restore serves "container pull --restore", which needs neither a coordinator nor the repository.
func restore(ctx context.Context, op *verb.Operator, name, path string) error {
	if !filepath.IsAbs(path) || !provenance.IsCached(path) {
		return app.Usagef("--restore: want the absolute path that the error names, such as /CACHE/UID/SHA256/root")
	}
	display, err := progress.New(ctx, op.Progress, op.Env.Stderr, op.Env.Terminal)
	if err != nil {
		return err
	}
	r := container.Refill{Caller: callerOf(op), From: []string{name}, Progress: container.Onto(display)}
	back := op.Env.RedirectNotices(display)
	done, err := r.Image(ctx, path)
	if err == nil {
		display.Done()
	}
	back()
	if display.Close(); err != nil {
		return verb.Attempt("restore "+text.Shown(path), app.Cause(ctx, err))
	}
	return op.Print(refilled{[]container.Refilled{done}})
}

// target is what the user has named.
type target struct {
	op         *verb.Operator
	repository Repository
	id         checkpointid.ID // without an epoch: the cluster
}

func (t target) refill(ctx context.Context, r container.Refill) ([]container.Refilled, error) {
	written, err := t.spec(ctx)
	if err != nil {
		return nil, err
	}
	s, err := spec.Stored(t.id.Cluster, written)
	if err != nil {
		return nil, err
	}
	display, err := progress.New(ctx, t.op.Progress, t.op.Env.Stderr, t.op.Env.Terminal)
	if err != nil {
		return nil, err
	}
	defer display.Close()
	defer t.op.Env.RedirectNotices(display)()
	r.Saved, r.SavedBinds, r.Progress = t.bootFiles, t.boundFiles, container.Onto(display)
	images, err := r.Images(ctx, s)
	if err != nil {
		return nil, err
	}
	if len(images) == 0 {
		return nil, fault.New(fault.Invalid, "none of its guests is a container")
	}
	boots, err := r.BootFiles(ctx, s)
	if err != nil {
		return nil, fault.WithHint(err, "the images are there, so checkpoints and restarts work; "+
			"to boot without these files, create the cluster anew")
	}
	display.Done()
	return append(images, boots...), nil
}

// spec returns that of the cluster, or of its newest checkpoint if it has been deleted.
func (t target) spec(ctx context.Context) (written []byte, err error) {
	if t.id.Epoch != 0 {
		return t.specOf(ctx, t.id)
	}
	if written, err = t.clusterSpec(ctx); fault.ClassOf(err) == fault.NotFound {
		if newest, none := t.checkpoint(ctx); none == nil {
			return t.specOf(ctx, newest)
		}
	} else if t.repository.Named() {
		err = fault.WithHint(err, "a checkpoint, such as "+text.Shown(t.id.Cluster)+"@7, needs no coordinator")
	}
	return written, err
}

func (t target) clusterSpec(ctx context.Context) (written []byte, err error) {
	err = t.op.Call(ctx, "ask for the cluster", func(conn *remote.Conn) error {
		c, err := conn.GetCluster(ctx, &api.GetClusterRequest{Name: t.id.Cluster})
		written = c.GetSpecYaml()
		return err
	})
	return written, err
}

func (t target) specOf(ctx context.Context, id checkpointid.ID) ([]byte, error) {
	if t.repository.Named() {
		return t.repository.Spec(ctx, id)
	}
	var told *api.Checkpoint
	untold := t.op.Call(ctx, "ask for the checkpoint", func(conn *remote.Conn) (err error) {
		told, err = conn.GetCheckpoint(ctx, &api.GetCheckpointRequest{Id: id.String()})
		return err
	})
	switch {
	case len(told.GetSpecYaml()) > 0 || fault.ClassOf(untold) == fault.NotFound:
		return told.GetSpecYaml(), untold
	case told.GetLevel() == api.LevelTransient: // it is of the present run
		return t.clusterSpec(ctx)
	}
	written, err := t.repository.Spec(ctx, id)
	if err != nil && untold == nil {
		return nil, fault.WithHint(fmt.Errorf("the coordinator does not tell its specification: %w", err),
			"if it is of the cluster's present run, leave out the epoch")
	} else if err != nil {
		return nil, errors.Join(untold, err)
	}
	return written, nil
}

// checkpoint returns the one that is named, or else the newest in the repository.
func (t target) checkpoint(ctx context.Context) (checkpointid.ID, error) {
	id := t.id
	if id.Epoch != 0 {
		return id, nil
	}
	err := t.op.Call(ctx, "list checkpoints", func(conn *remote.Conn) error {
		reply, err := conn.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: id.Cluster})
		for _, c := range reply.GetCheckpoints() {
			if c.GetLevel() != api.LevelTransient && c.GetDamage() == "" {
				id.Epoch = max(id.Epoch, c.GetEpoch())
			}
		}
		return err
	})
	if err == nil && id.Epoch == 0 {
		err = errors.New("there is none")
	}
	return id, err
}

func (t target) bootFiles(ctx context.Context, guest string) (content cache.BootContent, _ error) {
	id, err := t.checkpoint(ctx)
	if err == nil {
		content.Kernel, content.Initrd, err = t.repository.BootFiles(ctx, id, guest)
	}
	return content, err
}

func (t target) boundFiles(ctx context.Context, guest string, to *os.File) error {
	id, err := t.checkpoint(ctx)
	if err != nil {
		return err
	}
	return t.repository.BoundFiles(ctx, id, guest, to)
}

// refilled is the output of "container refill".
type refilled struct {
	Files []container.Refilled `json:"files"`
}

// WriteTable implements render.Document.
func (r refilled) WriteTable(w io.Writer) error {
	var f render.Fields
	for _, done := range r.Files {
		words := slices.DeleteFunc([]string{done.State, done.From}, func(word string) bool { return word == "" })
		f.Add(strings.ReplaceAll(done.Kind, "-", " "), strings.Join(words, " from "))
	}
	return f.Write(w)
}
