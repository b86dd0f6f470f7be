package status

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/inventory"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// consoleSilence is how long a node may take to send the next part of a console that is
// read to its end. A console that is followed may be silent forever.
const consoleSilence = 10 * time.Second

// maxChunkBytes is the limit of ConsoleChunk.data in protocol/api.
const maxChunkBytes = 64 << 10

// liveNode returns a client for a node that has just answered a query. A stream from it may
// be silent for a long time, so silence would not reveal a hanging agent later.
func (r *Reader) liveNode(ctx context.Context, name string) (api.NodeClient, error) {
	info, err := inventory.Lookup(ctx, r.cfg.Store, name)
	if err != nil {
		return nil, err
	}
	client, err := r.cfg.Nodes.Client(name, info.GetAddress())
	if err != nil {
		return nil, err
	}
	if _, err := r.cfg.Deployer.Status(ctx, deploy.NodeOf(info)); err != nil {
		return nil, err
	}
	return client, nil
}

// Console forwards the console output of a guest until its node has sent all of it or, if
// req asks to follow, until the reader disconnects.
func (r *Reader) Console(ctx context.Context, req *api.ConsoleRequest, send func(*api.ConsoleChunk) error) error {
	rec, err := r.cfg.Store.Cluster(ctx, req.GetCluster())
	if err != nil {
		return err
	}
	name, assigned := rec.Assignments[req.GetGuest()]
	if !assigned {
		return fault.New(fault.NotFound, "guest %s of cluster %s is not assigned to a node", req.GetGuest(), req.GetCluster())
	}
	client, err := r.liveNode(ctx, name)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if !req.GetFollow() {
		alarm := time.AfterFunc(consoleSilence, func() {
			cancel(fault.New(fault.Deadline, "node %s has sent nothing for %s", name, consoleSilence))
		})
		defer alarm.Stop()
		forward := send
		send = func(chunk *api.ConsoleChunk) error {
			alarm.Stop() // a slow reader is not the node's fault
			defer alarm.Reset(consoleSilence)
			return forward(chunk)
		}
	}
	stream, err := client.ReadConsole(ctx, req)
	if err != nil {
		return fmt.Errorf("console of guest %s on node %s: %w", req.GetGuest(), name, err)
	}
	for {
		chunk, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			var silent *fault.Error
			if errors.As(context.Cause(ctx), &silent) {
				err = silent
			}
			return fmt.Errorf("console of guest %s on node %s: %w", req.GetGuest(), name, err)
		case len(chunk.GetData()) > maxChunkBytes:
			return fault.New(fault.Internal, "console of guest %s on node %s: chunk of %d bytes, at most %d", req.GetGuest(), name, len(chunk.GetData()), maxChunkBytes)
		}
		if err := send(chunk); err != nil {
			return err
		}
	}
}
