package rig

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// JobUser is the ID of the user of batch jobs, "nobody".
const JobUser = 65534

// jobSiteScript runs in the rig's directory. It gives the user programs, a kernel, a cache, and launchers that start
// the anchors of two nodes. The fifth argument of the first is the directory of n1's jobs. The second is for jobs that
// bring their own daemons.
const jobSiteScript = `[ ! -d site ] || exit 0
mkdir site
cp "$1" site/fermata
cp -rH "${1%/*}/fermata-init" "$2/vmlinuz" "$2/modules" site
cat >site/launcher <<'END'
trap 'kill $anchors' TERM
program=$1 words="$2 $3 $4" nodes=${5%/n1/jobs}
shift 5
for node in n1 n2; do
	"$program" $words "$nodes/$node/jobs" "$@" &
	anchors="$anchors $!"
done
wait; wait
END
cat >site/own-launcher <<'END'
trap 'kill $anchors' TERM
for node in n1 n2; do
	SLURMD_NODENAME=$node "$@" &
	anchors="$anchors $!"
done
wait; wait
END
chmod -R a+rX site
chmod 755 . n1 n2
mkdir -m 1777 site/cache site/tmp`

// OfferJobs prepares the first two nodes for jobs with containers. It may be repeated.
func (r *Rig) OfferJobs(ctx context.Context, guestDir string) error {
	cmd := exec.CommandContext(ctx, "sh", "-ec", jobSiteScript, "sh", r.cfg.Fermata, guestDir)
	cmd.Dir = r.Path()
	return run(cmd)
}

// BeginJob runs the prolog of a job on both nodes.
func (r *Rig) BeginJob(ctx context.Context, id string) error {
	return r.hook(ctx, "begin", "--job", id, "--user", strconv.Itoa(JobUser))
}

// EndJob runs its epilog.
func (r *Rig) EndJob(ctx context.Context, id string) error { return r.hook(ctx, "end", "--job", id) }

func (r *Rig) hook(ctx context.Context, args ...string) error {
	for _, h := range r.Nodes[:2] {
		line := slices.Concat([]string{r.cfg.Fermata, "job"}, args, []string{"--config", r.Path(h.Name + ".yaml")})
		if err := run(h.command(ctx, line...)); err != nil {
			return err
		}
	}
	return nil
}

// RunCommand returns the user's "fermata run" or "fermata job run" for a job on both nodes, in a session of its own.
func (r *Rig) RunCommand(ctx context.Context, verb []string, id, dir string, args ...string) *exec.Cmd {
	site := r.Path("site")
	return r.asJobUser(ctx, dir,
		[]string{"FERMATA_JOBS_DIR=" + r.Path(r.Nodes[0].Name, "jobs"), "FERMATA_CONTAINER_CACHE=" + site + "/cache"},
		slices.Concat(verb, []string{"--job", id, "--nodes=2", "--launcher=sh " + site + "/launcher"}, args))
}

// OwnRunCommand is RunCommand for a job that brings its own daemons, and keeps its checkpoints in private.
func (r *Rig) OwnRunCommand(ctx context.Context, id, dir, private string, args ...string) *exec.Cmd {
	return r.asJobUser(ctx, dir, []string{"SLURMD_NODENAME=n1"}, append([]string{
		"run", "--job", id, "--nodes=2", "--launcher=sh " + r.Path("site", "own-launcher"), "--private-dir", private,
		"--accel=tcg", // the user may be unable to open /dev/kvm
	}, args...))
}

// InJob runs a command of the user with the certificate of a job that has its own daemons.
func (r *Rig) InJob(ctx context.Context, id string, args ...string) error {
	return run(r.asJobUser(ctx, "/", []string{"FERMATA_JOB=" + id}, args))
}

// JobTemp is the TMPDIR of jobs.
func (r *Rig) JobTemp() string { return r.Path("site", "tmp") }

func (r *Rig) asJobUser(ctx context.Context, dir string, variables, args []string) *exec.Cmd {
	cmd := r.Nodes[0].command(ctx, slices.Concat([]string{
		"setpriv", fmt.Sprint("--reuid=", JobUser), fmt.Sprint("--regid=", JobUser), "--clear-groups",
		"env", "--ignore-environment", "--chdir", dir, "PATH=/usr/bin:/bin", "HOME=" + dir, "TMPDIR=" + r.JobTemp(),
		"FERMATA_CONTAINER_KERNEL=" + r.Path("site", "vmlinuz"), "GOCOVERDIR=" + os.Getenv("GOCOVERDIR"),
	}, variables, []string{r.Path("site", "fermata")}, args)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// JobProcesses returns the command lines of the processes that have JobTemp in their environment, or name it.
func (r *Rig) JobProcesses() (lines []string) {
	all, _ := filepath.Glob("/proc/[0-9]*") // well-formed
	for _, dir := range all {
		line, _ := os.ReadFile(dir + "/cmdline") // it has ended
		variables, _ := os.ReadFile(dir + "/environ")
		if bytes.Contains(append(variables, line...), []byte(r.JobTemp())) {
			lines = append(lines, strings.ReplaceAll(string(line), "\x00", " "))
		}
	}
	return lines
}

// KillSession kills all processes of the session that a command leads.
func KillSession(cmd *exec.Cmd) {
	all, _ := filepath.Glob("/proc/[0-9]*") // well-formed
	for _, dir := range all {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		if session, _ := unix.Getsid(pid); session == cmd.Process.Pid {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
		}
	}
}
