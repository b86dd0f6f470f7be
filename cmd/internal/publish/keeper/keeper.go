// Package keeper keeps the ports of a cluster open on the operator's machine after the command that has started it.
//
// A keeper is a process of the operator for one cluster. It has no file. Commands find it at an abstract socket, which
// exists as long as it does, and in the same network namespace as its ports.
package keeper

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"fermata/cmd/internal/publish"
	"fermata/cmd/internal/remote"
	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
)

// A command sends one of these bytes. The keeper answers with its status, and hangs up when it has obeyed.
const askStatus, askEnd = 's', 'e'

// answerTime is how long a keeper may take for that, even as it starts on a busy machine.
const answerTime = 30 * time.Second

// status is what a keeper says of itself. It may be of another release, so fields can only be added.
type status struct {
	PID     int   // 0: there is no keeper
	Created int64 // of its cluster, which tells that from a later one with the same name
	Ports   []publish.Port
	Failure string // the latest
}

// Keeper is the place of a keeper, which need not run.
type Keeper struct {
	Target  remote.Target
	Cluster string
}

// Of returns the keeper of a cluster at some coordinators.
func Of(t remote.Target, cluster string) Keeper {
	t.Addresses = slices.Clone(t.Addresses)
	for i, a := range t.Addresses {
		if path, isUnix := address.Unix(a); isUnix {
			t.Addresses[i] = "unix:" + absolute(path)
		}
	}
	t.Files.Cert, t.Files.Key, t.Files.CA = absolute(t.Files.Cert), absolute(t.Files.Key), absolute(t.Files.CA)
	return Keeper{t, cluster}
}

func absolute(path string) string {
	if whole, err := filepath.Abs(path); err == nil && path != "" {
		return whole
	}
	return path
}

// socket depends on the authority of the installation, if there is one, because addresses have many spellings.
func (k Keeper) socket() *net.UnixAddr {
	installation, err := os.ReadFile(k.Target.Files.CA)
	if err != nil {
		installation = []byte(strings.Join(k.Target.Addresses, ","))
	}
	sum := sha256.Sum256(append(installation, "\x00"+k.Cluster...))
	return &net.UnixAddr{Net: "unix", Name: fmt.Sprintf("@fermata-ports/%d/%x", os.Geteuid(), sum[:16])}
}

// checkPeer stands for the permissions that an abstract socket lacks (unix(7)).
func checkPeer(conn *net.UnixConn) error {
	peer, err := descriptor.Peer(conn)
	if err == nil && int(peer.Uid) != os.Geteuid() {
		return fault.New(fault.Denied, "process %d of user %d has its socket", peer.Pid, peer.Uid)
	}
	return err
}

func (k Keeper) ask(ctx context.Context, request byte) (s status, _ error) {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	var answer []byte
	conn, err := net.DialUnix("unix", nil, k.socket())
	if err == nil {
		err = errors.Join(wait.ForIO(ctx, conn.SetDeadline, func() (err error) {
			if err = checkPeer(conn); err == nil {
				_, _ = conn.Write([]byte{request}) // reading fails, too
				answer, err = io.ReadAll(conn)
			}
			return err
		}), conn.Close())
	}
	if err == nil && len(answer) > 0 {
		err = json.Unmarshal(answer, &s)
	}
	if err != nil && !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, syscall.ECONNRESET) {
		return s, fmt.Errorf("ask the process \"fermata %s %s\": %w", Verb, k.Cluster, err)
	}
	return s, nil
}

// End returns when the ports are closed, if they were open.
func (k Keeper) End(ctx context.Context) error {
	_, err := k.ask(ctx, askEnd)
	return err
}

// start gives copies of the sockets to a new keeper, and returns when it serves them.
func (k Keeper) start(ctx context.Context, c *api.Cluster, sockets *publish.Sockets) error {
	if err := k.spawn(orders{Keeper: k, Created: c.GetCreatedUnixNs(), Sockets: sockets}); err != nil {
		return fmt.Errorf("start the process that keeps the ports: %w", err)
	}
	s, err := k.ask(ctx, askStatus)
	if err == nil && len(s.Ports) == 0 {
		err = fault.New(fault.Unavailable, "the process that keeps the ports has ended at once")
	}
	return err
}

func (k Keeper) spawn(o orders) error {
	self, selfErr := os.Executable()
	text, err := json.Marshal(o)
	if err := errors.Join(selfErr, err); err != nil {
		return err
	}
	l, err := net.ListenUnix("unix", k.socket())
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil // another command was faster
	} else if err != nil {
		return err
	}
	control, err := l.File()
	if err = errors.Join(err, l.Close()); err != nil {
		return err
	}
	cmd := exec.Command(self, Verb, k.Cluster)
	cmd.Dir, cmd.Stdin, cmd.SysProcAttr = "/", strings.NewReader(string(text)), &syscall.SysProcAttr{Setsid: true}
	cmd.ExtraFiles = append([]*os.File{control}, o.Sockets.Files...)
	return errors.Join(cmd.Start(), control.Close()) // it outlives this process
}
