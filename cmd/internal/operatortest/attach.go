package operatortest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/login"
	"fermata/protocol/mustrun"
)

// Guests stands for the guests a and b of cluster demo. Each has a real sshd, which runs on this machine and listens
// nowhere: it gets each connection as from inetd. Its commands find their guest's name in $GUEST. Other ports and the
// console are those of 127.0.0.1.
type Guests struct {
	Keys login.Keys
	// Dir has a home for each guest, and the files host_key and authorized_keys, which tests may change.
	Dir string
	// ConsolePort is the port that plays the console.
	ConsolePort atomic.Int64

	sshds    sync.WaitGroup
	starting sync.RWMutex // is shared while an sshd starts, and taken for good when the test ends

	mu       sync.Mutex
	refusals map[string]int // connections that a guest is still to refuse; guarded by mu
	life     context.Context
	end      context.CancelCauseFunc // ends life; both guarded by mu
}

// WithGuests starts a server whose Attach reaches guests.
func WithGuests(t testing.TB) (*Server, *Guests) {
	t.Helper()
	mustrun.Need(t, mustrun.SSH, mustrun.NetNS)
	g := &Guests{Keys: login.Keys{User: "root", Secret: login.NewSecret()}, Dir: t.TempDir()}
	g.refusals = map[string]int{}
	g.life, g.end = context.WithCancelCause(context.Background())
	err := errors.Join(
		os.WriteFile(filepath.Join(g.Dir, "host_key"), g.Keys.HostPrivate(), 0o600),
		os.WriteFile(filepath.Join(g.Dir, "authorized_keys"), []byte(g.Keys.ClientPublic()+"\n"), 0o600),
		os.Mkdir(g.Home("a"), 0o700), os.Mkdir(g.Home("b"), 0o700))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // the server has stopped, but not all its handlers
		g.starting.Lock()
		g.sshds.Wait()
	})
	s := New(t)
	s.guests.Store(g)
	return s, g
}

// Home returns the directory in which relative paths of sftp start.
func (g *Guests) Home(guest string) string { return filepath.Join(g.Dir, guest) }

// Bin returns the directory in which the guests first look for programs. It does not exist at first.
func (g *Guests) Bin() string { return filepath.Join(g.Dir, "bin") }

// CloudInit returns the directory that a guest sees as /run/cloud-init. It does not exist at first.
func (g *Guests) CloudInit(guest string) string { return filepath.Join(g.Dir, "cloud-init-"+guest) }

// Refuse makes a guest refuse its next n connections.
func (g *Guests) Refuse(guest string, n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refusals[guest] = n
}

// revive shows the guests of c as running that have been logged in to, and are not refusing. Otherwise a command that
// watches a guest while it waits for it would take it for dead, or not, by the order of two calls.
func (g *Guests) revive(c *api.Cluster) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, guest := range c.GetGuests() {
		if g.refusals[guest.GetName()] < 0 {
			guest.State = api.GuestState_GUEST_STATE_RUNNING
		}
	}
}

// RollBack ends all connections, as a rollback does.
func (g *Guests) RollBack() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.end(fault.New(fault.Aborted, "cluster demo was restarted from demo@1"))
	g.life, g.end = context.WithCancelCause(context.Background())
}

// Attach connects the caller to the server's Guests.
func (s *Server) Attach(stream attach.Stream) error {
	target, err := attach.Target(stream)
	if err != nil {
		return err
	}
	g, name := s.guests.Load(), target.GetGuest()
	if g == nil || target.GetCluster() != "demo" || name != "a" && name != "b" {
		return fault.New(fault.NotFound, "cluster %s has no guest %s", target.GetCluster(), name)
	}
	g.mu.Lock()
	life, refuses := g.life, g.refusals[name] > 0
	g.refusals[name]--
	g.mu.Unlock()
	first, port := &api.AttachReply{Keys: g.Keys.Marshal(), TakesEnd: true}, int(target.GetPort())
	first.Udp = target.GetUdp() // the TCP port gets the datagrams as the call carries them
	if target.GetConsole() {
		port = int(g.ConsolePort.Load())
	}
	var conn net.Conn
	switch {
	case refuses:
		err = syscall.ECONNREFUSED
	case port == 0:
		return stream.Send(first)
	case port == 22:
		conn, err = g.sshd(name)
	default:
		conn, err = net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	}
	if err != nil {
		return fault.Wrap(fault.Unavailable, err, "port %d", port)
	}
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	defer context.AfterFunc(life, func() { cancel(context.Cause(life)) })()
	if err := stream.Send(first); err != nil {
		return errors.Join(err, conn.Close())
	}
	return attach.Serve(ctx, stream, conn.(attach.Duplex))
}

// sshd returns a connection to a new sshd. Its namespaces give it /run/sshd, keep its logins out of
// the records of this machine, and end its commands with it.
func (g *Guests) sshd(guest string) (net.Conn, error) {
	if !g.starting.TryRLock() {
		return nil, net.ErrClosed
	}
	defer g.starting.RUnlock()
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	near, far := os.NewFile(uintptr(pair[0]), "near"), os.NewFile(uintptr(pair[1]), "far")
	defer func() { _, _ = near.Close(), far.Close() }()
	const script = `mount -t tmpfs none /run && mount -t tmpfs none /var/log && mkdir /run/sshd &&
		ln -s "$0" /run/cloud-init && mount -t proc none /proc && exec "$(command -v sshd)" "$@"`
	cmd := exec.Command("sh", "-c", script, g.CloudInit(guest),
		"-i", "-f", os.DevNull, "-E", filepath.Join(g.Dir, "log"), "-h", filepath.Join(g.Dir, "host_key"),
		"-o", "AuthorizedKeysFile="+filepath.Join(g.Dir, "authorized_keys"), "-o", "StrictModes=no",
		"-o", "PrintLastLog=no", "-o", "PrintMotd=no", "-o", "Subsystem=sftp internal-sftp -d "+g.Home(guest),
		"-o", fmt.Sprintf("SetEnv=GUEST=%s HOME=%s TMPDIR=%[2]s PATH=%[3]s:/usr/sbin:/usr/bin:/sbin:/bin",
			guest, g.Home(guest), g.Bin()))
	cmd.Stdin, cmd.Stdout = far, far
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	g.sshds.Go(func() { _ = cmd.Wait() }) // its status is 255 even after a logout
	return net.FileConn(near)
}
