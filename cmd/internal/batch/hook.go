package batch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/syslog"
	"net"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/slurm"
	"fermata/cmd/internal/verb"
	"fermata/nodeagent/admission"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

const (
	defaultHookTime = 10 * time.Second
	// drainTime is the part of the hook's time that is kept to drain the node.
	drainTime = 2 * time.Second
	// followTime bounds the work for a job that is pending.
	followTime = 24 * time.Hour
)

// hook is one call of "fermata slurm hook".
type hook struct {
	*verb.Operator
	here             node
	strict, prefetch bool
	timeout          time.Duration
	follow           bool // this is the process for followJob

	job slurm.Job
}

func newSlurmHookCommand(o *verb.Operator) *cobra.Command {
	h := hook{Operator: o}
	c := &cobra.Command{
		Use:   "hook",
		Short: "Serve as a prolog or an epilog",
		Long: `Do what the hook in SLURM_SCRIPT_CONTEXT needs:
  Prolog           admit the job on this node, and give it a certificate
  Epilog           remove its guests and its certificate from this node
  EpilogSlurmctld  tell the coordinator that the attempt has ended
  PrologSlurmctld  check that a coordinator leads, if the job says that it
                   uses Fermata

Errors go to syslog. The exit status is 0 whatever happens, so that Slurm drains
no node and holds no job. With --strict, a Prolog or Epilog that fails drains
its node with the reason, and a PrologSlurmctld that fails requeues the job.`,
		Example: `  fermata slurm hook --strict --timeout 20s`,
		Args:    cobra.NoArgs,
		RunE:    func(c *cobra.Command, _ []string) error { return h.run(c.Context()) },
	}
	f := c.Flags()
	h.here.addFlag(c)
	f.BoolVar(&h.strict, "strict", false, "let Slurm know when the hook fails")
	f.BoolVar(&h.prefetch, "prefetch", false, "let the next nodes of a job read its checkpoint")
	f.DurationVar(&h.timeout, "timeout", defaultHookTime, "`TIME` after which to give up")
	f.BoolVar(&h.follow, "follow", false, "")
	f.Lookup("follow").Hidden = true
	return c
}

func (h *hook) run(ctx context.Context) (err error) {
	where := h.Env.Getenv("SLURM_SCRIPT_CONTEXT")
	if where == "" {
		return app.Usagef("SLURM_SCRIPT_CONTEXT is not set; only Slurm calls this command")
	}
	slurm.EnsurePath()
	if where == slurm.TrialOnNode || where == slurm.TrialOnController {
		return h.answerDoctor(ctx, where)
	}
	work := map[string]func(context.Context) error{
		"prolog_slurmd": h.prolog, "epilog_slurmd": h.epilog, "prolog_slurmctld": h.controllerProlog, "epilog_slurmctld": h.controllerEpilog,
	}[where]
	onNode := where == "prolog_slurmd" || where == "epilog_slurmd"
	limit := h.timeout
	switch {
	case h.follow:
		work, limit = h.followJob, followTime
	case work == nil:
		return nil // such as the prolog of a task
	case h.strict && onNode:
		limit = max(limit-drainTime, limit/2)
	}
	if h.job, err = slurm.JobOf(h.Env.Getenv); err == nil {
		err = within(ctx, limit, work)
	}
	if err == nil {
		return nil
	}
	message := fmt.Sprintf("%s of job %s: %s", where, h.job.ID, text.OneLine(err))
	h.Env.Notice("%s", message)
	if log, err := syslog.New(syslog.LOG_ERR|syslog.LOG_DAEMON, app.Name); err == nil { // Slurm discards the output of hooks
		_ = errors.Join(log.Err(message), log.Close()) // there is nobody else to tell
	}
	if !h.strict {
		return nil
	}
	if onNode {
		ctx, cancel := context.WithTimeout(ctx, drainTime)
		defer cancel()
		_ = slurm.Drain(ctx, h.Env.Getenv("SLURMD_NODENAME"), text.Clip(app.Name+": "+text.OneLine(err), 200)) // else Slurm gives its own reason
	}
	return app.Status(1)
}

// within returns after limit even if work does not, because a file system or the user database hangs.
func within(ctx context.Context, limit time.Duration, work func(context.Context) error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fault.New(fault.Deadline, "not done within %s", limit))
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- work(ctx) }() // it ends with the process
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (h *hook) prolog(ctx context.Context) error {
	uid := h.Env.Getenv("SLURM_JOB_UID")
	if uid == "0" {
		return nil // guests never run as root, but other jobs of root may
	}
	job, err := jobOf(h.job.ID, uid)
	number, uidErr := strconv.ParseUint(uid, 10, 32)
	gid, gidErr := strconv.ParseUint(h.Env.Getenv("SLURM_JOB_GID"), 10, 32)
	switch {
	case err != nil && (uidErr != nil || gidErr != nil):
		return err
	case err != nil: // with nss_slurm, only processes of the job know its user; the anchor is one
		job = admission.Job{ID: h.job.ID, UID: uint32(number), GID: uint32(gid)}
	case gidErr == nil:
		job.GID = uint32(gid)
	}
	if err := h.here.admit(job); err != nil || !h.strict {
		return err
	}
	return h.askAgent(ctx)
}

func (h *hook) epilog(ctx context.Context) error { return h.here.end(ctx, h.job.ID) }

// askAgent returns an error unless the node has a valid certificate, and its agent listens.
func (h *hook) askAgent(ctx context.Context) error {
	f, _, err := h.here.read()
	if err == nil {
		err = f.Source(h.here.config).Refuse()
	}
	if err == nil {
		_, err = identity.Load(string(f.Certificate), string(f.Key), string(f.CA))
	}
	if err != nil {
		return err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", cmp.Or(f.Advertise, f.Listen))
	if err != nil {
		return fmt.Errorf("the node agent is not running: %w", err)
	}
	return conn.Close()
}

func (h *hook) asOperator(ctx context.Context, calls func(*remote.Conn) error) error {
	target, err := h.Remote.Resolve(h.Env.Getenv)
	if err != nil {
		return err
	}
	return call(ctx, target, calls)
}

func (h *hook) askCoordinator(ctx context.Context) error {
	return h.asOperator(ctx, func(conn *remote.Conn) error {
		_, err := conn.ListNodes(ctx, &api.ListNodesRequest{})
		return err
	})
}

func (h *hook) controllerProlog(ctx context.Context) error {
	if !h.job.Announced() {
		return nil
	}
	return h.askCoordinator(ctx)
}

// controllerEpilog starts another process for followJob if the job has a cluster. Slurm calls this hook as soon as
// it has signalled the job, which may still be taking its last checkpoint, and does not requeue the job before the
// hook has ended.
func (h *hook) controllerEpilog(ctx context.Context) error {
	_, err := h.endJob(ctx, time.Now(), true)
	if fault.ClassOf(err) == fault.NotFound {
		return nil
	}
	self, selfErr := os.Executable()
	if err := cmp.Or(err, selfErr); err != nil {
		return err
	}
	cmd := exec.Command(self, append(h.Env.Args, "--follow")...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Slurm kills the process group of a hook
	return cmd.Start()
}

// endJob ends the attempts of the job that have begun by a time, and returns the name of its cluster.
func (h *hook) endJob(ctx context.Context, begunBy time.Time, dryRun bool) (cluster string, err error) {
	uid, err := strconv.ParseUint(h.Env.Getenv("SLURM_JOB_UID"), 10, 32)
	if err != nil {
		return "", fmt.Errorf("SLURM_JOB_UID: %w", err)
	}
	job := &api.Job{Uid: uint32(uid), Id: h.job.ID, Attempt: uint64(begunBy.UnixMilli())}
	err = h.asOperator(ctx, func(conn *remote.Conn) error {
		reply, err := conn.EndJob(ctx, &api.EndJobRequest{Job: job, DryRun: dryRun, Origin: h.job.Origin})
		cluster = reply.GetCluster()
		return err
	})
	return cluster, err
}

// followJob ends the attempt when the job has left its nodes. With --prefetch, its next nodes then read its checkpoint.
func (h *hook) followJob(ctx context.Context) error {
	signalled := time.Now()
	if err := h.job.AwaitLeft(ctx); err != nil {
		return err
	}
	cluster, err := h.endJob(ctx, signalled, false)
	if fault.ClassOf(err) == fault.NotFound { // it has finished, or its next attempt runs
		return nil
	}
	if err != nil || !h.prefetch {
		return err
	}
	nodes, err := h.job.AwaitPlan(ctx)
	if len(nodes) == 0 {
		return err
	}
	return h.asOperator(ctx, func(conn *remote.Conn) error {
		_, err := remote.Request(conn.Restart, &api.RestartRequest{
			Cluster: cluster, Nodes: nodes, DryRun: true, ReadData: true,
			AnyCpuVendor: true, // the next attempt may insist
		}).Await(ctx, nil)
		return err
	})
}
