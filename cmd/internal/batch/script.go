package batch

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/container"
	"fermata/cmd/internal/container/site"
	"fermata/cmd/internal/jobscript"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/share"
	"fermata/cmd/internal/surroundings"
	"fermata/cmd/internal/surroundings/capture"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/subnet"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

const scriptText = `With a COMMAND, the job copies it and the files of --in to all guests, runs it
once in the first guest, shows its output instead of the consoles, copies its
results to the current directory, and ends with its status. The command runs on
across requeues. mpirun finds all guests; so does $FERMATA_HOSTFILE. The guests
need cloud_init, and a network with a gateway. A file or pipe on standard input
is given to the command, up to 1 GiB.

Results are what is new or has changed in the working directory of any guest.
Where guests disagree, or you have edited a file meanwhile, the other versions
go to fermata-KEY.conflicts. So does a file or link of yours that a result
replaces, unless it was an input that lies behind no link, or you give --replace
and the command has written the result. A link to data that the command has
written elsewhere in a guest brings that data, up to --link-limit.

If the guests go back to a checkpoint after results were copied, the new results
replace those. An input that the command now leaves alone is put back, and other
copies that remain are named.

An input from outside the current directory keeps only its last name. The job
fails if another input has a file of that name.

--bind shows a directory of the site in the guests without copying it, as for
"fermata run". After each checkpoint, .fermata-KEY has a copy of the files so
far. A new job with the same --key and --deliver brings the results of one that
will not be continued.`

// scriptFlags are the flags that need a command.
var scriptFlags = []string{
	"in", "out", "env", "dir", "console", "boot-time", "follow-links", "link-limit", "allow-init-errors", "skip-guest",
	"replace", "bind", "deliver", "no-preview",
}

var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// script is the command that a job runs in its first guest, if it has one.
type script struct {
	jobscript.Job
	specFile  string // empty: the job has container instead
	container containerFlags
	dirGiven  bool
	variables []string     // as given
	binds     []string     // likewise
	bound     []share.Bind // all, also those of the site and of Apptainer
	console   bool
	noPreview bool
	linkLimit string // as given
	// again returns the command line with which a job of a key copies what this one has left behind.
	again func(key string) string
}

func (s *script) addFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringArrayVarP(&s.binds, "bind", "B", nil, "`SRC[:DEST[:ro]]` of the site for the guests")
	f.BoolVar(&s.Abandon, "deliver", false, "end the command, and bring its results so far")
	f.BoolVar(&s.noPreview, "no-preview", false, "do not copy the files so far at checkpoints")
	f.BoolVar(&s.console, "console", false, "copy the consoles to standard error")
	f.DurationVar(&s.BootTime, "boot-time", 10*time.Minute, "`TIME` for a login, or cloud-init")
	s.container.add(c)
}

// addStagingFlags adds those of the commands that copy files to the guests, and may have a specification.
func (s *script) addStagingFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&s.container.Image, "container", "", "`IMAGE` to run instead of a specification")
	f.StringArrayVar(&s.In, "in", nil, "`PATH` to copy to the guests; may be repeated")
	f.StringArrayVar(&s.Out, "out", nil, "`PATTERN` to copy back (default: what is new)")
	f.BoolVar(&s.Replace, "replace", false, "do not keep the files that results replace")
	f.StringArrayVar(&s.variables, "env", nil, "`NAME[=VALUE]` of a variable for the command")
	f.StringVar(&s.WorkDir, "dir", "job", "working `DIRECTORY` in the guests")
	f.BoolVar(&s.AllowInitErrors, "allow-init-errors", false, "run the command even if cloud-init fails")
	f.BoolVar(&s.FollowLinks, "follow-links", false, "copy the content of links among the inputs")
	f.StringSliceVar(&s.SkipGuests, "skip-guest", nil, "`GUEST` whose results are not needed")
	f.StringVar(&s.linkLimit, "link-limit", "10GiB", "`SIZE` that a link may bring back")
	f.VarPF(&helpFlag{flags: f}, "help", "h", "help for "+c.Name()).NoOptDefVal = "true"
}

// helpFlag counts only if no word could be a command that lacks its dashes. Otherwise "run c.yaml ./solve.sh -h" would
// be a job that does nothing, and succeeds.
type helpFlag struct {
	flags *pflag.FlagSet
	given bool
}

// Set implements pflag.Value.
func (h *helpFlag) Set(value string) (err error) {
	h.given, err = typed.Bool(value)
	return err
}

// String implements pflag.Value.
func (h *helpFlag) String() string {
	words := h.flags.ArgsLenAtDash()
	if words < 0 {
		words = h.flags.NArg()
	}
	return strconv.FormatBool(h.given && (words == 0 || words == 1 && !h.flags.Changed("container")))
}

// Type implements pflag.Value.
func (*helpFlag) Type() string { return "bool" }

// takeArguments checks the arguments of a command that runs a job, and keeps those after the dashes.
func (s *script) takeArguments(c *cobra.Command, args []string) error {
	dash, wanted := c.ArgsLenAtDash(), []string{"SPECIFICATION"}
	if s.dirGiven = c.Flags().Changed("dir"); c.Flags().Changed("container") {
		wanted = nil
	} else if dash == 0 && len(args) == 1 { // the dashes protect the name of the specification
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
	s.again = func(key string) string { return lineWithKey(c, key, args, s.Command) }
	switch err := verb.Names(wanted...)(c, args); {
	case len(args) > 1:
		return fault.WithHint(err, "put -- before a command")
	case len(args) > len(wanted):
		return fault.WithHint(err, "put -- before a command; a specification has the key container instead of the flag")
	case err != nil:
		return err
	case len(args) == 1:
		s.specFile = args[0]
	}
	return s.container.check(c)
}

// lineWithKey returns the command line of c for another job, which continues the cluster of a key.
func lineWithKey(c *cobra.Command, key string, args, command []string) string {
	words := append(strings.Fields(c.CommandPath()), "--key="+key)
	if c.Flags().Changed("job") || c.Flags().Lookup("job") != nil && c.Flags().Lookup("container") != nil {
		words = append(words, "--job=ID")
	}
	c.Flags().Visit(func(f *pflag.Flag) {
		values := []string{f.Value.String()}
		if list, is := f.Value.(pflag.SliceValue); is {
			values = list.GetSlice()
		}
		for _, value := range values {
			if !slices.Contains([]string{"key", "job", "fresh"}, f.Name) {
				words = append(words, "--"+f.Name+"="+value)
			}
		}
	})
	return text.Shown(text.Command(slices.Concat(words, args, []string{"--"}, command)...))
}

// prepareScript completes the job's script, and checks it against the specification.
func (r *runner) prepareScript(ctx context.Context) (err error) {
	s := &r.script
	if s.WorkDir == "" || s.WorkDir == "~/" || s.BootTime <= 0 {
		return app.Usagef("--dir must not be empty, and --boot-time must be positive")
	}
	if s.Guests, err = guestsOf(r.request.SpecYaml); err != nil {
		return err
	}
	if s.HostDir, err = os.Getwd(); err != nil {
		return err
	}
	s.Surroundings = capture.Batch(os.Environ())
	s.Batch, s.Init = s.Surroundings.Inherited, site.Init
	s.Notes, s.Requeued, s.Poll, s.Notice = r.notes, r.requeued, time.Second, r.env.Notice
	s.Aside, s.OneStream = "fermata-"+r.request.Key+".conflicts", r.to.out.Same(r.to.err)
	if !s.noPreview {
		s.Previews = new(jobscript.Previews)
	}
	if err = r.planSite(ctx); err == nil && r.apptainer == nil {
		err = r.prepareStaging()
	}
	s.Temporary = slices.Concat(s.Surroundings.Inherited.TemporaryDirs(), s.Surroundings.Evaluated.TemporaryDirs(),
		surroundings.Parse(s.Env).TemporaryDirs())
	return err
}

// guestsOf returns the guests of a specification that accept logins.
func guestsOf(specification []byte) (all []jobscript.Guest, _ error) {
	cluster, _, err := spec.Sent(specification)
	if err != nil {
		return nil, err
	}
	for i, g := range cluster.Guests {
		if cluster.HasLogin(g) {
			gateways := cluster.Gateways(func(name string) bool { return name == g.Name })
			all = append(all, jobscript.Guest{
				Name: g.Name, VCPUs: g.VCPUs, MemoryBytes: g.MemoryBytes, Container: container.IsResolved(g),
				Gateway: subnet.Gateway(netip.MustParsePrefix(gateways[0].GetSubnet())).String(),
			})
		} else if i == 0 {
			return nil, fault.WithHint(
				fault.New(fault.Invalid, "the job cannot log in to guest %s to run its command", g.Name),
				"give it cloud_init: true, and one of its networks gateway: true")
		}
	}
	return all, nil
}

func (r *runner) prepareStaging() (err error) {
	s := &r.script
	if s.WorkDir = strings.TrimPrefix(s.WorkDir, "~/"); s.WorkDir == jobscript.Unstaged {
		s.WorkDir = "/"
	}
	if s.LinkLimit, err = typed.Size(s.linkLimit, typed.Byte); err != nil {
		return app.Usagef("--link-limit: %v", err)
	}
	for _, v := range s.variables {
		if name, _, _ := strings.Cut(v, "="); !variableName.MatchString(name) {
			return app.Usagef("--env %q: want NAME or NAME=VALUE", v)
		}
	}
	s.Env = r.variables()
	for _, name := range s.SkipGuests {
		if !slices.ContainsFunc(s.Guests, func(g jobscript.Guest) bool { return g.Name == name }) {
			return app.Usagef("--skip-guest %q: the job logs in to no such guest", name)
		}
	}
	if r.containers != nil {
		s.adaptTo(r.containers)
	}
	if r.requeued || s.Abandon { // the inputs are probably in the checkpoint
		return nil
	}
	return s.Check()
}

// variables returns those of --env as NAME=VALUE. A name that the job does not have keeps its value in the guest.
func (r *runner) variables() (all []string) {
	for _, v := range r.script.variables {
		if strings.Contains(v, "=") {
			all = append(all, v)
		} else if _, set := os.LookupEnv(v); set || r.env.Getenv(v) != "" {
			all = append(all, v+"="+r.env.Getenv(v))
		}
	}
	return all
}

// configureScript makes the script the work of an attempt.
func (r *runner) configureScript(cfg *attempt.Config, target remote.Target, own *private.Site) {
	s := &r.script
	switch cfg.Console = io.Discard; {
	case s.console:
		cfg.Console = r.to.err
	case r.containers != nil:
		cfg.Console = initLines{r.to.err}
	}
	if cfg.WorksIn = s.Guests[0].Name; s.Previews != nil {
		cfg.Show = s.Previews.Refresh
	}
	cfg.Work = func(ctx context.Context, cluster string) (int, error) {
		l := logins{target: target, site: own, cluster: cluster, worksIn: s.Guests[0].Name, bootTime: s.BootTime}
		status, err := s.Run(ctx, l)
		inGuest := errors.Is(err, jobscript.ErrResultsInGuest)
		if err != nil && !inGuest {
			return status, err
		}
		if inGuest && status != 0 && fault.ClassOf(err) == fault.NotFound { // the status says why they are missing
			s.Notice("%v", err)
			err = nil
		}
		if err == nil {
			if err = r.closeStreams(); err == nil {
				return status, nil
			}
		}
		return status, attempt.Unsaved{Err: fault.WithHint(err,
			"to fetch the rest from the last checkpoint, mend the cause, and run this in a new job in the same directory: "+
				s.again(r.key))}
	}
}
