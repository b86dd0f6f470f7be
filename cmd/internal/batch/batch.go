// Package batch holds the commands for batch jobs: "fermata job", which works with any batch system,
// "fermata slurm", which is made of it, and "fermata run", which is either of them with the defaults of Apptainer.
package batch

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/nodeagent/account"
	"fermata/nodeagent/admission"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// Commands returns the commands of this package.
func Commands(o *verb.Operator) []*cobra.Command {
	return []*cobra.Command{
		newApptainerCommand(o),
		verb.Group("slurm", "Run clusters in Slurm jobs", newSlurmRunCommand(o), newSlurmHookCommand(o), newSlurmDoctorCommand(o)),
		verb.Group("job", "Run clusters in the jobs of any batch system",
			newBeginCommand(o), newRunCommand(o), newCheckpointCommand(o), newEndCommand(o), newAnchorCommand(o),
			&cobra.Command{
				Use: "agent", Short: "Run the agent of a job without an installation (started by its anchor)",
				Hidden: true, Args: cobra.NoArgs,
				RunE: func(c *cobra.Command, _ []string) error { return private.RunAgent(c.Context(), o.Env) },
			}),
	}
}

// node is this machine, as the configuration file of its agent describes it.
type node struct{ config string }

func (n *node) addFlag(c *cobra.Command) {
	c.Flags().StringVar(&n.config, "config", config.AgentPath, "agent `FILE`")
}

func (n node) read() (f config.Agent, jobs admission.Dir, err error) {
	err = config.Read(n.config, &f)
	if f.JobsDir == "" {
		return f, admission.DefaultDir, err
	}
	return f, admission.Dir(f.JobsDir), err
}

// admit lets a job of a user have guests on this node.
func (n node) admit(job admission.Job) error {
	f, jobs, err := n.read()
	if err != nil {
		return err
	}
	if f.Plaintext {
		return fault.New(fault.Invalid, "jobs need certificates, but %s says plaintext", n.config)
	}
	id, err := identity.Load(string(f.Certificate), string(f.Key), string(f.CA))
	if err != nil {
		return err
	}
	job.Coordinators = f.Coordinators
	return jobs.Admit(job, id)
}

// end removes the guests and the certificate of a job from this node.
func (n node) end(ctx context.Context, id string) error {
	_, jobs, err := n.read()
	if err != nil {
		return err
	}
	return jobs.End(ctx, id)
}

// jobOf returns a job with the credentials of a user, who is given by name or by number.
func jobOf(id, name string) (admission.Job, error) {
	u, err := account.Lookup(context.Background(), name)
	if err != nil {
		return admission.Job{}, err
	}
	groups, err := u.Groups(context.Background())
	return admission.Job{ID: id, UID: u.UID, GID: u.GID, Groups: groups}, err
}

// call connects to the leader, and makes calls.
func call(ctx context.Context, target remote.Target, calls func(*remote.Conn) error) error {
	conn, err := remote.Dial(ctx, target)
	if err != nil {
		return err
	}
	return errors.Join(calls(conn), conn.Close())
}
