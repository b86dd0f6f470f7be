package batch

import (
	"context"
	"errors"
	"io"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/jobscript"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

const scriptText = `With a COMMAND, the job copies it and the files of --in to all guests, runs it
once in the first guest, shows its output instead of the consoles, copies its
results to the current directory, and ends with its status. The command runs on
across requeues. mpirun finds all guests; so does $FERMATA_HOSTFILE. The guests
need cloud_init, and a network with a gateway.`

// scriptFlags are the flags that need a command.
var scriptFlags = []string{"in", "out", "env", "dir", "console", "boot-time"}

var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// script is the command that a job runs in its first guest, if it has one.
type script struct {
	jobscript.Job
	variables []string // as given
	console   bool
	bootTime  time.Duration
}

func (s *script) addFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringArrayVar(&s.In, "in", nil, "`PATH` to copy to the guests; may be repeated")
	f.StringArrayVar(&s.Out, "out", nil, "`PATTERN` to copy back (default: what is new)")
	f.StringArrayVar(&s.variables, "env", nil, "`NAME[=VALUE]` of a variable for the command")
	f.StringVar(&s.WorkDir, "dir", "job", "working `DIRECTORY` in the guests")
	f.BoolVar(&s.console, "console", false, "copy the consoles to standard error")
	f.DurationVar(&s.bootTime, "boot-time", 10*time.Minute, "`TIME` to wait for a login")
}

// takeArguments checks the arguments of a command that runs a job, and keeps those after the dashes.
func (s *script) takeArguments(c *cobra.Command, args []string) error {
	dash := c.ArgsLenAtDash()
	if dash == 0 && len(args) == 1 { // the dashes protect the name of the specification
		dash = -1
	}
	if dash >= 0 {
		if args, s.Command = args[:dash], args[dash:]; len(s.Command) == 0 || s.Command[0] == "" {
			return errors.New(c.CommandPath() + ": COMMAND is missing after --")
		}
	}
	for _, name := range scriptFlags {
		if c.Flags().Changed(name) && s.Command == nil {
			return errors.New(c.CommandPath() + ": --" + name + " needs a COMMAND after --")
		}
	}
	return verb.Names("SPECIFICATION")(c, args)
}

// prepareScript completes the job's script, and checks it against the specification.
func (r *runner) prepareScript() (err error) {
	s := &r.script
	if s.WorkDir = strings.TrimPrefix(s.WorkDir, "~/"); s.WorkDir == "" || s.bootTime <= 0 {
		return app.Usagef("--dir must not be empty, and --boot-time must be positive")
	}
	for _, v := range s.variables {
		name, value, given := strings.Cut(v, "=")
		if !variableName.MatchString(name) {
			return app.Usagef("--env %q: want NAME or NAME=VALUE", v)
		}
		if !given {
			value = r.env.Getenv(name)
		}
		s.Env = append(s.Env, name+"="+value)
	}
	cluster, _, err := spec.Sent(r.request.SpecYaml)
	if err != nil {
		return err
	}
	for i, g := range cluster.Guests {
		if g.CloudInit != nil && cluster.HasGateway(g) {
			s.Guests = append(s.Guests, jobscript.Guest{Name: g.Name, VCPUs: g.VCPUs})
		} else if i == 0 {
			return fault.WithHint(fault.New(fault.Invalid, "the job cannot log in to guest %s to run its command", g.Name),
				"give it cloud_init: true, and one of its networks gateway: true")
		}
	}
	if s.HostDir, err = os.Getwd(); err != nil {
		return err
	}
	s.StateDir, s.Requeued, s.Poll = r.stateDir(), r.requeued, time.Second
	s.Stdout, s.Stderr, s.Notice = r.env.Stdout, r.env.Stderr, r.env.Notice
	if r.requeued { // the inputs are probably in the checkpoint
		return nil
	}
	return s.Check()
}

// configure makes the script the work of an attempt.
func (s *script) configure(cfg *attempt.Config, target remote.Target) {
	if cfg.Console = io.Discard; s.console {
		cfg.Console = s.Stderr
	}
	cfg.WorksIn = s.Guests[0].Name
	cfg.Work = func(ctx context.Context, cluster string) (int, error) {
		status, err := s.Run(ctx, logins{target: target, cluster: cluster, bootTime: s.bootTime})
		if !errors.Is(err, jobscript.ErrResultsInGuest) {
			return status, err
		}
		if status != 0 && fault.ClassOf(err) == fault.NotFound { // the status says why they are missing
			s.Notice("%v", err)
			return status, nil
		}
		return status, attempt.Unsaved{Err: fault.WithHint(err,
			"a job with the same --key continues from the last checkpoint, and copies them again")}
	}
}

// logins reaches the guests of a job. Each login has its own connection, so that it finds the present leader.
type logins struct {
	target   remote.Target
	cluster  string
	bootTime time.Duration
}

// errNoCoordinator gives a failure to connect a class that passes. Whether the job may still connect at all is for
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
	err = access.Wait(ctx, conn, all, l.bootTime, nil)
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
	conn, err := remote.Dial(ctx, l.target)
	if err != nil {
		return nil, errNoCoordinator(err)
	}
	session, err := access.Login(ctx, conn, access.Guest{Cluster: l.cluster, Name: guest}, "")
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return login{Session: session, conn: conn}, nil
}

type login struct {
	*access.Session
	conn *remote.Conn
}

// Close logs out, and closes the connection.
func (l login) Close() error { return errors.Join(l.Session.Close(), l.conn.Close()) }
