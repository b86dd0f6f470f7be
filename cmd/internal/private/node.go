package private

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/rootless"
	"fermata/nodeagent/admission"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

// Node is what an attempt has on this node. The leading process and the anchor of its node have the same.
type Node struct {
	Jobs admission.Dir // in which the job is admitted

	name    string
	ticket  ticket
	scratch *rootless.Scratch
}

// Join does for an anchor what a prolog would. dir is the attempt's Ticket.
func Join(ctx context.Context, dir string, getenv func(string) string) (*Node, error) {
	t, err := readTicket(ctx, dir)
	if err == nil && t.NeedsKVM {
		err = rootless.NeedKVM()
	}
	if err != nil {
		return nil, err
	}
	return t.enter(ctx, getenv)
}

func (t ticket) enter(ctx context.Context, getenv func(string) string) (n *Node, err error) {
	n = &Node{name: nodeName(getenv), ticket: t}
	places := t.Places
	if n.name != t.Leader {
		places = rootless.PlacesOf(getenv)
	}
	_ = places.Sweep(ctx) // what stays does not concern this job, and the next one tries again
	if n.scratch, err = places.Open(t.Name + "-" + n.name); err != nil {
		return nil, err
	}
	n.Jobs = admission.Dir(n.path(remote.OwnJobsDir))
	if err := n.admit(); err != nil {
		return nil, errors.Join(err, n.Close(ctx))
	}
	return n, nil
}

func (n *Node) path(name string) string { return filepath.Join(n.scratch.Disk, name) }

// admit takes turns with others, because some launchers start an anchor for each processor.
func (n *Node) admit() error {
	turn, err := os.OpenFile(n.path("turn"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = turn.Close() }() // it is empty
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Flock(int(turn.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		return &fs.PathError{Op: "lock", Path: turn.Name(), Err: err}
	}
	if _, err := n.Jobs.Find(n.ticket.Job); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	id, err := n.issue(identity.RoleAgent)
	if err != nil {
		return err
	}
	return n.Jobs.Admit(admission.Job{
		ID: n.ticket.Job, UID: uint32(os.Geteuid()), GID: uint32(os.Getegid()),
		Coordinators: []string{n.ticket.Coordinator.String()},
	}, id)
}

func (n *Node) files(role identity.Role) identity.Files {
	prefix := n.path(string(role))
	return identity.Files{Cert: prefix + ".crt", Key: prefix + ".key", CA: n.path(identity.CACertFile)}
}

// issue makes the certificate of a daemon. All its files are on this node, so no handshake waits for a shared file
// system.
func (n *Node) issue(role identity.Role) (*identity.Identity, error) {
	files := n.files(role)
	issued, err := identity.Issue(n.ticket.dir, identity.Request{Role: role, Name: n.name, Replace: true},
		n.path(string(role)))
	if err != nil {
		return nil, err
	}
	if _, err = os.Stat(files.CA); errors.Is(err, fs.ErrNotExist) {
		var authority []byte
		if authority, err = os.ReadFile(issued.CA); err == nil {
			err = os.WriteFile(files.CA, authority, 0o600)
		}
	}
	if err != nil {
		return nil, err
	}
	return identity.Load(files.Cert, files.Key, files.CA)
}

// revivalTime is how long the port of a coordinator may be closed before Revive has opened it again.
const revivalTime = 10 * time.Second

// AwaitCoordinatorsEnd returns when the coordinator's machine has said for some time that nothing listens at its port,
// or ctx ends.
func (n *Node) AwaitCoordinatorsEnd(ctx context.Context) {
	const pause = 2 * time.Second
	var closed time.Duration
	_ = wait.Until(ctx, pause, func() (bool, error) {
		c, err := n.dial(ctx)
		if err == nil {
			_ = c.Close() // nothing was written
		}
		if closed += pause; !errors.Is(err, unix.ECONNREFUSED) {
			closed = 0
		}
		return closed > revivalTime, nil
	})
}

// CoordinatorListens reports whether the coordinator's port is open.
func (n *Node) CoordinatorListens(ctx context.Context) bool {
	c, err := n.dial(ctx)
	return err == nil && c.Close() == nil
}

func (n *Node) dial(ctx context.Context) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", n.ticket.Coordinator.String())
}

// Close removes the attempt from this node, unless another process of it is still there.
func (n *Node) Close(ctx context.Context) error { return n.scratch.Close(ctx) }
