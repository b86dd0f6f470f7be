package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/batch"
	"fermata/cmd/internal/bench"
	"fermata/cmd/internal/campaign"
	"fermata/cmd/internal/cluster"
	"fermata/cmd/internal/container/command"
	"fermata/cmd/internal/daemon"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/machine"
	"fermata/cmd/internal/monitor"
	"fermata/cmd/internal/node"
	"fermata/cmd/internal/repo"
	"fermata/cmd/internal/setup"
	"fermata/cmd/internal/verb"
)

const rootLong = "Fermata checkpoints clusters of virtual machines, and restarts them later."

// The IDs of the groups into which the help text sorts the commands.
const (
	groupOperate = "operate"
	groupBatch   = "batch"
	groupMachine = "machine"
	groupDaemon  = "daemon"
)

// run executes the command line in env.Args.
func run(ctx context.Context, env *app.Env) error {
	verb.ExpandVariables(env)
	root := newRootCommand(env)
	started := noteStart(root)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil || *started {
		return err
	}
	// No command has started, so the mistake is in the command line.
	return app.Usage(fmt.Errorf("%w (see %q)", mistake{err}, cmd.CommandPath()+" --help"))
}

// newRootCommand returns the root command with all its subcommands.
func newRootCommand(env *app.Env) *cobra.Command {
	root := &cobra.Command{
		Use:   app.Name,
		Short: "Checkpoint and restart virtual clusters",
		Long:  rootLong,
		Example: `  fermata run solver.sif ./job.sh
  fermata campaign run first.yaml
  fermata cluster create -f cluster.yaml
  fermata cluster start demo
  fermata checkpoint demo --label before-upgrade
  fermata restart demo --from latest --on node3,node4`,
		SilenceErrors: true, // app.Main prints them, once
		SilenceUsage:  true,
	}
	verb.NeedsSubcommand(root)
	// With the name of a group within a group, cobra's own sentence does not fit the terminal.
	usage := strings.Replace(root.UsageTemplate(), "for more information about a command", "for details", 1)
	root.SetUsageTemplate(commandsFirst(usage))
	root.SetArgs(env.Args)
	root.SetIn(env.Stdin)
	root.SetOut(env.Stdout)
	root.SetErr(env.Stderr)
	root.AddGroup(
		&cobra.Group{ID: groupOperate, Title: "Clusters and checkpoints:"},
		&cobra.Group{ID: groupBatch, Title: "Batch jobs:"},
		&cobra.Group{ID: groupMachine, Title: "This machine:"},
		&cobra.Group{ID: groupDaemon, Title: "Daemons:"},
	)
	root.SetHelpCommandGroupID(groupMachine)
	root.SetCompletionCommandGroupID(groupMachine)
	op := &verb.Operator{Env: env}
	op.Connects(root.PersistentFlags())
	inGroup(root, groupOperate, cluster.Commands(op, repo.CheckpointCommands(op)...)...)
	inGroup(root, groupOperate, node.Command(op), campaign.Command(op), bench.Command(op))
	inGroup(root, groupOperate, repo.ImageCommand(op, cluster.CheckpointFlushed), repo.Command(op),
		command.Container(op, repo.NewSaved(op)))
	monitor.Trace(env, root.Commands()...)
	inGroup(root, groupBatch, batch.Commands(op)...)
	inGroup(root, groupMachine, setup.Command(env))
	inGroup(root, groupMachine, machine.Commands(op)...)
	inGroup(root, groupDaemon, daemon.Commands(op, control.Commands(op)...)...)
	inGroup(root, groupMachine, newManualCommand())
	root.AddCommand(helpTopics()...)
	root.InitDefaultCompletionCmd()
	if completion, _, err := root.Find([]string{"completion"}); err == nil {
		verb.NeedsSubcommand(completion)
		for _, shell := range completion.Commands() {
			shell.Long = "Print the completion script for " + shell.Name() + ".\nTo use it in every session, add the example to the shell's start-up file."
			shell.Example = "  " + loadCompletion[shell.Name()]
		}
	}
	verb.AcceptTyped(root, env)
	return root
}

// loadCompletion has the command that loads the completion script, by shell. Cobra's own
// instructions do not fit 80 columns.
var loadCompletion = map[string]string{
	"bash":       "source <(fermata completion bash)  # needs the package bash-completion",
	"zsh":        "source <(fermata completion zsh)  # after compinit",
	"fish":       "fermata completion fish | source",
	"powershell": "fermata completion powershell | Out-String | Invoke-Expression",
}

func inGroup(root *cobra.Command, group string, cmds ...*cobra.Command) {
	for _, c := range cmds {
		c.GroupID = group
		root.AddCommand(c)
	}
}

// noteStart returns a flag that becomes true when the RunE function of any command starts.
func noteStart(c *cobra.Command) *bool {
	started := new(bool)
	var wrap func(c *cobra.Command)
	wrap = func(c *cobra.Command) {
		if runE := c.RunE; runE != nil {
			c.RunE = func(c *cobra.Command, args []string) error {
				*started = true
				return runE(c, args)
			}
		}
		for _, sub := range c.Commands() {
			wrap(sub)
		}
	}
	wrap(c)
	return started
}
