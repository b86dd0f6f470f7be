package cluster

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/protocol/address"
)

// sshFlags are the flags of "ssh".
type sshFlags struct {
	user               string
	tty, stdio, config bool
}

func newSSHCommand(o *operator) *cobra.Command {
	var f sshFlags
	c := &cobra.Command{
		Use:   "ssh CLUSTER[/GUEST] [COMMAND...]",
		Short: "Log in to a guest",
		Long: `Log in to a guest, or run a command there, and end with its exit status.

The guest needs cloud_init, sshd, and a network with a gateway. Without GUEST,
the first one is meant. GUEST.CLUSTER is another way to name it. As with ssh,
the guest's shell reads the words of COMMAND. A login outlasts checkpoints, and
ends at a rollback.

For OpenSSH and the programs that use it, --config prints a configuration, and
puts the cluster's key into ~/.cache/fermata/ssh. --stdio is its ProxyCommand.`,
		Example: `  fermata ssh sim/g1
  rsync -a -e "fermata ssh" data/ g1.sim:data/
  fermata ssh --config sim > sim.config && ssh -F sim.config g1.sim`,
		Args:              atLeast(1),
		ValidArgsFunction: o.completeSelection,
		RunE: func(c *cobra.Command, args []string) error {
			// As with ssh, flags may follow the guest, but not the command.
			if err := c.Flags().Parse(args[1:]); err != nil {
				return app.Usage(err)
			}
			if help, _ := c.Flags().GetBool("help"); help {
				return c.Help()
			}
			o.Env.PassesOn(c.Flags().NArg(), 0)
			return o.ssh(c.Context(), args[0], strings.Join(c.Flags().Args(), " "), f)
		},
	}
	c.Flags().SetInterspersed(false)
	c.Flags().StringVarP(&f.user, "user", "l", "", "log in as this `user` instead of that of cloud_init")
	c.Flags().BoolVarP(&f.tty, "tty", "t", false, "give COMMAND a terminal")
	c.Flags().BoolVar(&f.stdio, "stdio", false, "connect standard input and output to the guest's sshd")
	c.Flags().BoolVar(&f.config, "config", false, "print a configuration for ssh -F")
	return c
}

func (o *operator) ssh(ctx context.Context, target, command string, f sshFlags) error {
	sel, err := access.ParseSelection(target)
	if err != nil {
		return err
	}
	if f.stdio && f.config || (f.stdio || f.config) && (command != "" || f.tty || f.user != "") {
		return app.Usagef("--stdio and --config exclude each other, a command, --tty and --user")
	}
	var status int
	err = o.Call(ctx, "ssh to "+target, func(conn *remote.Conn) error {
		if f.config {
			return o.printSSHConfig(ctx, conn, sel.Cluster)
		}
		g, err := sel.One(ctx, conn)
		if err != nil {
			return err
		}
		if f.stdio {
			return o.proxy(ctx, conn, g)
		}
		status, err = o.shell(ctx, conn, g, cmp.Or(f.user, sel.User), command, f.tty)
		return err
	})
	if err == nil && status != 0 {
		return app.Status(status)
	}
	return err
}

func (o *operator) shell(ctx context.Context, conn *remote.Conn, g access.Guest, user, command string, tty bool) (
	int, error,
) {
	s, err := access.Login(ctx, conn, g, user)
	if err != nil {
		return 0, err
	}
	defer func() { _ = s.Close() }()
	run := access.Command{Line: command, Stdin: o.Env.Stdin, Stdout: o.Env.Stdout, Stderr: o.Env.Stderr}
	if keyboard := terminalOf(o.Env.Stdin); tty || command == "" && keyboard != nil {
		restore, err := keyboard.raw()
		if err != nil {
			return 0, err
		}
		defer restore()
		resized, stop := keyboard.watch()
		defer stop()
		run.Terminal = &access.Terminal{Kind: cmp.Or(o.Env.Getenv("TERM"), "dumb"), Size: keyboard.size(), Resized: resized}
	}
	o.Env.OnInterrupt("the command is ended; the guests keep running")
	return s.Execute(ctx, run)
}

// proxy serves as the ProxyCommand of an ssh.
func (o *operator) proxy(ctx context.Context, conn *remote.Conn, g access.Guest) error {
	// ssh sends SIGHUP to its proxy when it is done, which is nothing to report.
	signal.Reset(syscall.SIGHUP)
	guest, err := access.Dial(ctx, conn, g, access.SSHPort)
	if err != nil {
		return err
	}
	defer func() { _ = guest.Close() }()
	return access.Pipe(guest, o.Env.Stdin, o.Env.Stdout)
}

func (o *operator) printSSHConfig(ctx context.Context, conn *remote.Conn, cluster string) error {
	guests, err := access.Guests(ctx, conn, cluster)
	if err != nil {
		return err
	}
	fermata, err := o.commandLine()
	if err != nil {
		return err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return app.Usagef("no directory for the keys: %w", err)
	}
	site := sha256.Sum256([]byte(strings.Join(fermata[1:3], " "))) // two sites may have clusters of one name
	dir := filepath.Join(cache, "fermata", "ssh", fmt.Sprintf("%s-%x", cluster, site[:4]))
	config, err := access.OpenSSHConfig(ctx, conn, guests, dir, fermata)
	if err == nil {
		_, err = io.WriteString(o.Env.Stdout, config)
	}
	return err
}

// commandLine returns this program, --coordinator with its value, and the other flags with which it reaches the same
// coordinators from any directory and environment.
func (o *operator) commandLine() ([]string, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	here, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	absolute := func(path string) string {
		if filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(here, path)
	}
	t, err := o.Remote.Resolve(o.Env.Getenv)
	if err != nil {
		return nil, err
	}
	var addresses []string
	for _, a := range t.Addresses {
		if path, isUnix := address.Unix(a); isUnix {
			a = "unix:" + absolute(path)
		}
		addresses = append(addresses, a)
	}
	words := []string{program, "--coordinator", strings.Join(addresses, ",")}
	if t.Plaintext {
		return append(words, "--plaintext"), nil
	}
	return append(words, "--cert", absolute(t.Files.Cert), "--key", absolute(t.Files.Key), "--ca", absolute(t.Files.CA)),
		nil
}

// atLeast accepts at least n arguments, which the usage line of the command names.
func atLeast(n int) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) >= n {
			return nil
		}
		names := slices.DeleteFunc(strings.Fields(c.Use)[1:], func(w string) bool { return w == "--" })
		return fmt.Errorf("%s: %s is missing", c.CommandPath(), strings.TrimSuffix(names[len(args)], "..."))
	}
}

// completeSelection completes CLUSTER[/GUEST].
func (o *operator) completeSelection(c *cobra.Command, args []string, begun string) (
	[]cobra.Completion, cobra.ShellCompDirective,
) {
	cluster, guest, named := strings.Cut(begun, "/")
	if !named || len(args) > 0 {
		return o.completeClusters(c, args, begun)
	}
	words, directive := o.completeGuests(c, []string{cluster}, guest)
	for i, w := range words {
		words[i] = cluster + "/" + w
	}
	return words, directive
}
