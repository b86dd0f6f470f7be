package batch

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/jobscript"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// logins reaches the guests of a job. Each login has its own connection, so that it finds the present leader.
type logins struct {
	target   remote.Target
	site     *private.Site // nil: an installation ends the guests of an attempt that it has replaced
	cluster  string
	worksIn  string // the guest of the command
	bootTime time.Duration
}

// errNoCoordinator gives a failure to connect a retryable class. Whether the job may still connect at all is for
// its attempt to find out.
func errNoCoordinator(err error) error {
	return fault.New(fault.Unavailable, "%v", err)
}

// Await implements jobscript.Cluster.
func (l logins) Await(ctx context.Context, guests []jobscript.Guest) error {
	conn, err := remote.Dial(ctx, l.target)
	if err != nil {
		return errNoCoordinator(err)
	}
	defer func() { _ = conn.Close() }() // its calls have ended
	var all []access.Guest
	for _, g := range guests {
		all = append(all, access.Guest{Cluster: l.cluster, Name: g.Name})
	}
	isOff := func(c *api.Cluster, g *api.GuestStatus) bool { // any other end of a guest is that of the attempt
		return g.GetName() != l.worksIn && g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF && access.ForGood(c, g)
	}
	err = access.Wait{Timeout: l.bootTime, Longer: "--boot-time gives it longer", Hopeless: isOff}.For(ctx, conn, all)
	if errors.Is(err, access.ErrEnded) { // as when its time is up, because no further try can help
		said := strings.TrimSuffix(err.Error(), "; "+fault.HintOf(err))
		return fault.WithHint(fault.New(fault.Deadline, "%s", said), "a job's command needs all its guests")
	}
	if err != nil && ctx.Err() == nil {
		// The guests are not to blame if this coordinator has gone meanwhile.
		if _, gone := access.Guests(ctx, conn, l.cluster); gone != nil {
			return errNoCoordinator(gone)
		}
	}
	return err
}

// Login implements jobscript.Cluster.
func (l logins) Login(ctx context.Context, guest string) (jobscript.Shell, error) {
	return l.login(ctx, guest, "")
}

// LoginAsRoot implements jobscript.Cluster.
func (l logins) LoginAsRoot(ctx context.Context, guest string) (jobscript.Shell, error) {
	return l.login(ctx, guest, "root")
}

// Supersede implements jobscript.Cluster. An automatic checkpoint that is due may be under way, and so counts
// as one to go back to.
func (l logins) Supersede(ctx context.Context) error {
	return call(ctx, l.target, func(conn *remote.Conn) error {
		c, err := conn.GetCluster(ctx, &api.GetClusterRequest{Name: l.cluster})
		isDue := c.GetSchedule().GetNextUnixNs() != 0 && c.GetSchedule().GetNextUnixNs() <= time.Now().UnixNano()
		if err != nil || c.GetSchedule().GetLastUnixNs() == 0 && !isDue {
			return err
		}
		_, err = remote.Request(conn.TakeCheckpoint, &api.CheckpointRequest{Cluster: l.cluster}).Await(ctx, nil)
		return err
	})
}

func (l logins) login(ctx context.Context, guest, user string) (jobscript.Shell, error) {
	conn, err := remote.Dial(ctx, l.target)
	if err != nil {
		return nil, errNoCoordinator(err)
	}
	session, err := access.Login(ctx, conn, access.Guest{Cluster: l.cluster, Name: guest}, user)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	if l.site != nil {
		return fencedLogin{login{Session: session, conn: conn}, l.site}, nil
	}
	return login{Session: session, conn: conn}, nil
}

type login struct {
	*access.Session
	conn *remote.Conn
}

// Close logs out, and closes the connection.
func (l login) Close() error { return errors.Join(l.Session.Close(), l.conn.Close()) }

// fencedLogin lets nothing leave a guest once another attempt has the job. Output and results have no other way out.
type fencedLogin struct {
	login
	site *private.Site
}

// Run implements shell.Runner.
func (l fencedLogin) Run(ctx context.Context, command string, in io.Reader, stdout, stderr io.Writer) (int, error) {
	if stdout != nil {
		stdout = fencedWriter{ctx, stdout, l.site}
	}
	if stderr != nil {
		stderr = fencedWriter{ctx, stderr, l.site}
	}
	status, err := l.login.Run(ctx, command, in, stdout, stderr)
	if err == nil {
		err = l.site.Confirm(ctx)
	}
	return status, err
}

type fencedWriter struct {
	ctx  context.Context // of the command
	to   io.Writer
	site *private.Site
}

func (w fencedWriter) Write(p []byte) (int, error) {
	if err := w.site.Confirm(w.ctx); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}
