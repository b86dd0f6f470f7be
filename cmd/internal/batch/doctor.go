package batch

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/slurm"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

func newSlurmDoctorCommand(o *verb.Operator) *cobra.Command {
	h := hook{Operator: o}
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Check the configuration of Slurm, and suggest fixes",
		Long: `Check whether jobs can run clusters, and say how to fix each problem. Run it as
root on a compute node, and on the machine of slurmctld. If a check is marked
fail!, jobs cannot run clusters, and the exit status is 7 (unavailable).

The command calls each hook as Slurm would: as its user, and with an empty
environment. The hook then only checks that it could do its work. If a script
does other work, too, the command runs nothing of it but its call of the hook.`,
		Example: `  fermata slurm doctor`,
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			settings, err := slurm.ReadSettings(c.Context())
			if err != nil {
				return fault.Wrap(fault.Unavailable, err, "read the configuration of Slurm")
			}
			m := slurm.Machine{HookTime: defaultHookTime}
			m.Host, _ = os.Hostname() // without one, this is not the machine of slurmctld
			_, err = os.Stat(h.here.config)
			m.HasAgent = err == nil
			report := doctor.NewReport(append(settings.Checks(c.Context(), m), h.checkMachine(c.Context())))
			if err := o.Print(report); err != nil || report.OK {
				return err
			}
			return fault.New(fault.Unavailable, "jobs cannot run clusters until these checks pass: %s",
				strings.Join(report.Failed(), ", "))
		},
	}
	h.here.addFlag(c)
	return o.Reads(c)
}

// checkMachine checks what the hook needs on this machine: an agent on a node, and else a coordinator.
func (h *hook) checkMachine(ctx context.Context) doctor.Check {
	c := doctor.Check{Name: "agent", Required: true, Remedy: "start the agent of this node; see fermata doctor"}
	ask := h.askAgent
	if _, err := os.Stat(h.here.config); err != nil {
		c = doctor.Check{Name: "coordinator", Remedy: fmt.Sprintf("a compute node needs %s; "+
			"the machine of slurmctld needs operator.yaml, and a certificate that SlurmUser can read", h.here.config)}
		ask = h.askCoordinator
	}
	ctx, cancel := context.WithTimeout(ctx, defaultHookTime)
	defer cancel()
	if err := ask(ctx); err != nil {
		c.Status, c.Found = doctor.Fail, text.OneLine(err)
		return c
	}
	c.Status, c.Found, c.Remedy = doctor.OK, "answers", ""
	return c
}

// answerDoctor tells the doctor whether the hook could do its work as this user. It changes nothing.
func (h *hook) answerDoctor(ctx context.Context, where string) error {
	try := h.couldAdmit
	if where == slurm.TrialOnController {
		try = h.askCoordinator
	}
	answer := slurm.Answer{TimeoutMs: max(h.timeout.Milliseconds(), 1)}
	if err := within(ctx, h.timeout, try); err != nil {
		answer.Problem = text.OneLine(err)
	}
	return json.NewEncoder(h.Env.Stdout).Encode(answer)
}

// couldAdmit returns an error if this process could not admit a job.
func (h *hook) couldAdmit(context.Context) error {
	f, jobs, err := h.here.read()
	if err != nil {
		return err
	}
	if f.Plaintext {
		return fmt.Errorf("jobs need certificates, but %s says plaintext", h.here.config)
	}
	if _, err := identity.Load(string(f.Certificate), string(f.Key), string(f.CA)); err != nil {
		return err
	}
	dir := doctor.Existing(string(jobs))
	if err := unix.Faccessat(unix.AT_FDCWD, dir+"/.", unix.W_OK|unix.X_OK, unix.AT_EACCESS); err != nil {
		return fmt.Errorf("jobs_dir: cannot write to %s: %w", dir, err)
	}
	return nil
}
