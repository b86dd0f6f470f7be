package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"fermata/vmm"
	"fermata/vmm/nbd"
	"fermata/vmm/qmp"
)

// change waits until no other call adds or removes exports, nodes and bitmaps. The caller releases
// changing. Errors wrap vmm.ErrDisk, because a change takes long only if it waits for a disk.
func (d *Disks) change(ctx context.Context) error {
	if err := d.changing.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("%w: another change of the machine's disks is still in progress: %w", vmm.ErrDisk, context.Cause(ctx))
	}
	return nil
}

// exports returns the names of everything that QEMU exports.
func (d *Disks) exports(ctx context.Context) (names []string, err error) {
	var exports []struct{ ID string }
	err = d.Monitor.Execute(ctx, "query-block-exports", nil, &exports)
	for _, e := range exports {
		names = append(names, e.ID)
	}
	return names, err
}

// readOnlyExport returns the arguments of block-export-add.
func readOnlyExport(id, node string) map[string]any {
	return map[string]any{"type": "nbd", "id": id, "node-name": node, "name": id, "writable": false}
}

// dial connects to an export. metadata is as for nbd.New.
func (d *Disks) dial(ctx context.Context, export, metadata string) (*nbd.Client, error) {
	conn, err := qmp.Connect(ctx, d.Socket)
	if err != nil {
		d.listens.Store(false)
		return nil, d.Monitor.Explain(ctx, err)
	}
	c, err := nbd.New(ctx, conn, export, metadata)
	return c, d.Monitor.Explain(ctx, err)
}

// listen makes QEMU's NBD server listen on our socket, unless it already does.
//
// Preconditions: the caller holds changing.
func (d *Disks) listen(ctx context.Context) error {
	if d.listens.Load() {
		return nil
	}
	if !qmp.Bound(d.Socket) {
		if err := d.startServer(ctx); err != nil {
			return err
		}
	}
	d.listens.Store(true)
	return nil
}

// startServer starts the NBD server on a new socket. It first stops a server that has lost its
// socket, together with its exports. In an adopted machine, the server may belong to somebody else.
func (d *Disks) startServer(ctx context.Context) error {
	var err error
	if d.Others {
		err = d.stopServer(ctx)
	} else {
		err = unlessRefused(d.Monitor.Execute(ctx, "nbd-server-stop", nil, nil))
	}
	if err != nil {
		return err
	}
	if err := os.Remove(d.Socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := qmp.ListenFile(d.Socket)
	if err != nil {
		return err
	}
	defer f.Close()
	err = d.Monitor.GetFD(ctx, serverName, f)
	if err == nil {
		err = d.Monitor.Execute(ctx, "nbd-server-start", map[string]any{
			"addr": map[string]any{"type": "fd", "data": map[string]string{"str": serverName}},
			// No limit. The default of 100 is not enough for a snapshot of each of 20 disks.
			"max-connections": 0,
		}, nil)
	}
	switch {
	case err == nil:
		return nil
	case d.Others && unlessRefused(err) != nil:
		return err // the server may have started, and stopServer recognises it by the socket
	case d.Others:
		err = fmt.Errorf("%w: somebody else uses QEMU's NBD server, for example for a backup or a migration; wait for its end: %w", vmm.ErrDiskBusy, err)
	}
	return errors.Join(err, os.Remove(d.Socket))
}
