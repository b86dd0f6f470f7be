package cluster

import (
	"context"
	"slices"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// CheckpointFlushed takes a checkpoint in which the disks of a guest have all that it has written so far, and returns
// its ID. It refuses a guest that lacks the disk, which may be empty for any. If nobody can log in to the guest, it
// prints a warning, and takes the checkpoint all the same.
func CheckpointFlushed(ctx context.Context, op *verb.Operator, cluster, guest, disk string) (id string, err error) {
	o := &operator{op}
	o.Env.OnInterrupt("the guests keep running")
	err = o.Call(ctx, "checkpoint "+cluster, func(conn *remote.Conn) error {
		c, err := conn.GetCluster(ctx, &api.GetClusterRequest{Name: cluster})
		switch {
		case err != nil:
			return err
		case c.GetState() == api.ClusterState_CLUSTER_STATE_STOPPED, c.GetWaitsWith() != "":
			return fault.New(fault.Invalid, "it is stopped; name one of its checkpoints, as in %s@7/%s", cluster, guest)
		case !slices.ContainsFunc(c.GetGuests(), func(g *api.GuestStatus) bool { return g.GetName() == guest }):
			return fault.New(fault.NotFound, "it has no guest %s", guest)
		}
		g := access.Guest{Cluster: cluster, Name: guest}
		if err := g.CheckDisk(c, disk); err != nil {
			return err
		}
		if err := access.SyncDisks(ctx, conn, g); err != nil && ctx.Err() == nil {
			o.Env.Notice("warning: its disk may lack what guest %s has written last: run sync: %s",
				guest, text.Shown(text.OneLine(err)))
		}
		req := &api.CheckpointRequest{Cluster: cluster, Label: "image of " + guest}
		event, err := o.Follow(ctx, remote.Request(conn.TakeCheckpoint, req))
		if id = event.GetCheckpoint().GetId(); err == nil && id == "" {
			return verb.WrongResult(event)
		}
		return err
	})
	return id, err
}
