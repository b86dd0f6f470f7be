package cephfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// Client is a mount with a ceph-fuse of its own, and so with its own caches and session, as on a machine of its own.
// Its methods must not be called concurrently.
type Client struct {
	fs        *FS
	id        string
	pid       string // of a process in the mount namespace
	from, dir string
}

// Mount mounts the export on dir, in the mount namespace of the process pid. Each client needs its own name.
func (fs *FS) Mount(ctx context.Context, name, pid, dir string) (*Client, error) {
	c := &Client{fs: fs, id: name, pid: pid, from: export, dir: dir}
	return c, c.mount(ctx)
}

func (c *Client) name() string { return "client." + c.id }

func (c *Client) mount(ctx context.Context) error {
	cmd := c.fs.command(context.Background(),
		"--mount=/proc/"+c.pid+"/ns/mnt", "ceph-fuse", "-f", "--id", c.id, "-r", c.from, c.dir)
	if err := c.fs.launch(c.name(), cmd); err != nil {
		return err
	}
	return c.fs.await(ctx, c.name(), func() error {
		mounts, err := os.ReadFile("/proc/" + c.pid + "/mounts")
		if err == nil && !strings.Contains(string(mounts), " "+c.dir+" fuse.ceph-fuse ") {
			return errors.New("it has not mounted " + c.dir)
		}
		return err
	})
}

// Evict ends the client's session and puts it on the blocklist, as the metadata server does with one that has been
// silent. The mount is useless until Remount.
func (c *Client) Evict(ctx context.Context) error {
	var status struct{ ID int }
	if err := c.fs.ask(c.name(), map[string]any{"prefix": "status"}, &status); err != nil {
		return err
	}
	return c.fs.run(ctx, `ceph tell "$0" client evict "id=$1"`, server, strconv.Itoa(status.ID))
}

// Remount replaces the client by a new one. Files that are open stay with the old one, and fail.
func (c *Client) Remount(ctx context.Context) error {
	c.fs.process(c.name()).kill()
	const unmount = `nsenter -t "$0" -m umount --no-mtab --no-canonicalize --lazy "$1"`
	if err := c.fs.run(ctx, unmount, c.pid, c.dir); err != nil {
		return fmt.Errorf("unmount %s: %w", c.name(), err)
	}
	return c.mount(ctx)
}
