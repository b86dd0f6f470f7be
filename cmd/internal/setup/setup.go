// Package setup holds the command "init", which writes the certificates and the configuration of a
// head node, and carries those of further nodes to them in bundles.
package setup

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/protocol/text"
)

// Command returns the command "init" with its subcommands.
func Command(env *app.Env) *cobra.Command {
	h := head{network: thisNetwork(), group: operatorGroup}
	var format render.Format
	c := &cobra.Command{
		Use:   "init --repository DIRECTORY",
		Short: "Set up this machine as the head node of a new installation",
		Long: `Set up this machine as the head node of a new installation: it runs the
coordinator and is a node, too. Run the command as root. It creates the
repository, or uses one that no installation owns, and writes to /etc/fermata:

  authority/ca.key, ca.crt     the certificate authority
  ca.issued                    its record of the certificates
  coordinator.yaml, .crt, .key for the coordinator, on port 7410
  agent.yaml, .crt, .key       for the agent, on ports 7420 and 7421
  operator.yaml, .crt, .key    for the command line

If the group fermata exists, its members can read operator.key and so command
the installation. No file is ever replaced. If the command is interrupted, run
it again with the same arguments.

The default address is the machine's host name if that resolves to one of its
addresses other than loopback, or else the address of its default route. With
a name, the daemons listen on all addresses; with an IP address, only on that.

The coordinator's certificate names the machine, its address and loopback.
With web.listen, browsers can use these hosts, and those that you add with
--host.

The coordinator has an embedded etcd unless you give --etcd. With --etcd, you
can also name standby coordinators, and create their bundles afterwards.

For each further node, use "fermata init bundle" and "fermata init join".`,
		Example: `  fermata init --repository /shared/fermata
  fermata init --repository /shared/fermata --address 192.0.2.1 --encrypt
  fermata init --repository /shared/fermata --standby head2 \
    --etcd https://etcd1:2379 --etcd-ca /etc/fermata/etcd-ca.crt`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			env.OnInterrupt("run the command again to complete the setup")
			r, err := h.create(c.Context())
			if err != nil {
				return app.Cause(c.Context(), err)
			}
			return render.Write(env.Stdout, format, r)
		},
	}
	f := c.Flags()
	f.StringVar((*string)(&h.repository.Dir), "repository", "",
		"repository `directory`, on a shared file system")
	f.StringVar(&h.address, "address", "", "`host` at which others reach this machine")
	f.StringVar(&h.name, "name", "", "node `name` (default: short host name)")
	f.StringSliceVar(&h.hosts, "host", nil, "further `hosts` for the web page")
	addDirFlag(c, &h.dir)
	f.BoolVar(&h.encrypt, "encrypt", false, "encrypt with a new key, repository.key")
	f.StringVar((*string)(&h.repository.Key.File), "key-file", "", "encrypt with the key in this `file`")
	f.StringVar(&h.repository.Key.Command, "key-command", "", "encrypt with the key that `command` prints")
	f.StringSliceVar(&h.etcd.endpoints, "etcd", nil, "`endpoints` of an external etcd")
	f.StringVar(&h.etcd.ca, "etcd-ca", "", "`file` with the authority of etcd")
	f.StringVar(&h.etcd.cert, "etcd-cert", "", "`file` with the client certificate for etcd")
	f.StringVar(&h.etcd.key, "etcd-key", "", "`file` with the key of that certificate")
	f.StringVar(&h.etcd.user, "etcd-user", "", "user `name` in etcd")
	f.StringVar(&h.etcd.passwordFile, "etcd-password-file", "", "`file` with that user's password")
	f.StringSliceVar(&h.standbys, "standby", nil, "`hosts` of standby coordinators")
	verb.Require(c, "repository")
	verb.Format(c, &format)
	c.AddCommand(newBundleCommand(env), newJoinCommand(env))
	return c
}

func addDirFlag(c *cobra.Command, dir *string) {
	c.Flags().StringVar(dir, "dir", remote.ConfigDir, "config `directory`")
}

// result is the output of "init" and "init join".
type result struct {
	Name       string   `json:"name"`
	Address    string   `json:"address"`
	Repository string   `json:"repository"`
	Dir        string   `json:"directory"`
	Files      []string `json:"files"` // relative to Dir
	Warnings   []string `json:"warnings"`
	Next       []string `json:"next"` // commands
}

// WriteTable writes what the command has made, and what to do next.
func (r result) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("node", r.Name)
	f.Add("address", r.Address)
	f.Add("repository", r.Repository)
	f.Add("directory", r.Dir)
	f.Add("files", strings.Join(r.Files, " "))
	if err := f.Write(w); err != nil {
		return err
	}
	return writeAdvice(w, r.Warnings, r.Next)
}

func writeAdvice(w io.Writer, warnings, next []string) error {
	var advice strings.Builder
	for _, warning := range warnings {
		fmt.Fprintf(&advice, "\nWarning: %s.\n", render.Clean(warning))
	}
	if len(next) > 0 {
		advice.WriteString("\nNext:\n")
	}
	for _, command := range next {
		fmt.Fprintf(&advice, "  %s\n", render.Clean(command))
	}
	_, err := io.WriteString(w, advice.String())
	return err
}

// startCommands returns the commands that check the machine and start its daemons.
func startCommands(dir string, daemons ...string) []string {
	if dir == remote.ConfigDir {
		return []string{"fermata doctor", "systemctl enable --now fermata-" + strings.Join(daemons, " fermata-")}
	}
	var commands []string // the services read only the default directory
	for _, d := range daemons {
		commands = append(commands, text.Command("fermata", d, "--config", filepath.Join(dir, d+".yaml")))
	}
	return commands
}
