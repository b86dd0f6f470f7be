package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/coordinator/store"
	"fermata/experiments/deb"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
)

const (
	nobody = 65534
	key    = "solver"
	budget = 10 * time.Minute // of each wait; emulated guests are slow on a busy machine
)

var (
	nodes   = []string{"n1", "n2"}
	cluster = store.JobCluster(nobody, key)

	iterationLine = regexp.MustCompile(`MPI-ITER iteration=(\d+) `)
)

// launcher is that of a batch system. Its fifth argument is the directory of n1's jobs.
const launcher = `trap 'kill $anchors' TERM
for node in n1 n2; do
	"$1" "$2" "$3" "$4" "${5%/n1/jobs}/$node/jobs" "$6" "$7" &
	anchors="$anchors $!"
done
wait; wait`

// siteScript runs above the lab's directory. It gives a user what a site would: a kernel, a cache, and a home.
const siteScript = `guests=$1 image=$2 user=$3
chmod 755 . fermata fermata-init lab lab/nodes lab/nodes/*
mkdir -m 1777 cache
mkdir boot home
cp -rH "$guests/vmlinuz" "$guests/modules" boot
printf %s "$4" >launcher
chmod -R a+rX boot launcher
cp -r "$image" home/image
printf %s "$5" >home/solve
chmod -R u+x,go= home
chown -R "$user:$user" home`

// user is an ordinary user of a lab, with a batch system that has nothing but a prolog, a launcher and an epilog.
type user struct {
	lab        *labrun.Lab
	site, home string
	out        io.Writer
}

func newUser(ctx context.Context, lab *labrun.Lab, guestDir, image string, out io.Writer) (*user, error) {
	site := filepath.Dir(lab.Dir)
	guestDir, err := filepath.Abs(guestDir)
	if err == nil {
		_, err = containers.Provide(ctx, lab.Fermata, guestDir)
	}
	if err == nil {
		_, err = deb.Output(ctx, site, "sh", "-ec", siteScript, "sh",
			guestDir, image, strconv.Itoa(nobody), launcher, solve)
	}
	return &user{lab: lab, site: site, home: filepath.Join(site, "home"), out: out}, err
}

// command returns a command of the user on the first node.
func (u *user) command(ctx context.Context, args ...string) *exec.Cmd {
	agent, err := u.lab.AgentPID(nodes[0])
	id := strconv.Itoa(nobody)
	line := []string{"-t", strconv.Itoa(agent), "-n", "-S", id, "-G", id, u.lab.Fermata}
	cmd := exec.CommandContext(ctx, "nsenter", append(line, args...)...)
	cmd.Dir, cmd.Err = u.home, errors.Join(cmd.Err, err)
	cmd.Env = []string{
		"PATH=/usr/bin:/bin", "HOME=" + u.home,
		"FERMATA_JOBS_DIR=" + filepath.Join(u.lab.Dir, "nodes", nodes[0], "jobs"),
		"FERMATA_CONTAINER_CACHE=" + u.site + "/cache", "FERMATA_CONTAINER_KERNEL=" + u.site + "/boot/vmlinuz",
	}
	return cmd
}

// hook runs a prolog or an epilog on all nodes.
func (u *user) hook(ctx context.Context, args ...string) (err error) {
	for _, node := range nodes {
		config := filepath.Join(u.lab.Dir, "nodes", node, "agent.yaml")
		_, hookErr := deb.Output(ctx, "", u.lab.Fermata, append(args, "--config", config)...)
		err = errors.Join(err, hookErr)
	}
	return err
}

// job is a run of "fermata job run".
type job struct {
	user  *user
	id    string
	cmd   *exec.Cmd
	ended chan struct{} // closed when its output has ended, and cmd has its state

	mu      sync.Mutex
	printed strings.Builder // guarded by mu
}

// submit starts a job. The caller must call end.
func (u *user) submit(ctx context.Context, id string, args ...string) (*job, error) {
	if err := u.hook(ctx, "job", "begin", "--job", id, "--user", strconv.Itoa(nobody)); err != nil {
		return nil, err
	}
	j := &job{user: u, id: id, ended: make(chan struct{})}
	j.cmd = u.command(ctx, append([]string{
		"job", "run", "--job", id, "--key", key, "--nodes", strconv.Itoa(len(nodes)), "--launcher", "sh ../launcher",
	}, args...)...)
	j.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	output, err := j.cmd.StdoutPipe()
	if err == nil {
		j.cmd.Stderr = j.cmd.Stdout
		err = j.cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start job %s: %w", id, err)
	}
	go j.follow(output)
	return j, nil
}

// follow keeps the job's output, and shows what is not about an iteration.
func (j *job) follow(output io.Reader) {
	defer close(j.ended)
	for lines := bufio.NewScanner(output); lines.Scan(); {
		j.mu.Lock()
		j.printed.WriteString(lines.Text() + "\n")
		j.mu.Unlock()
		if !iterationLine.MatchString(lines.Text()) {
			_, _ = fmt.Fprintln(j.user.out, "          "+lines.Text())
		}
	}
	_ = j.cmd.Wait() // succeeds looks at the state
}

func (j *job) output() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.printed.String()
}

// iteration returns the newest that the job has shown, or 0.
func (j *job) iteration() int {
	all := iterationLine.FindAllStringSubmatch(j.output(), -1)
	if len(all) == 0 {
		return 0
	}
	newest, _ := strconv.Atoi(all[len(all)-1][1]) // digits
	return newest
}

func (j *job) hasEnded() bool {
	select {
	case <-j.ended:
		return true
	default:
		return false
	}
}

// passes waits until the program has reached an iteration, and returns the newest.
func (j *job) passes(ctx context.Context, iteration int) (int, error) {
	err := labrun.Poll(ctx, budget, fmt.Sprint("iteration ", iteration), func() (bool, error) {
		if j.hasEnded() {
			return false, fmt.Errorf("job %s has ended before iteration %d: %s", j.id, iteration, j.cmd.ProcessState)
		}
		return j.iteration() >= iteration, nil
	})
	return j.iteration(), err
}

// succeeds waits for the job's end, which must have status 0.
func (j *job) succeeds(ctx context.Context) error {
	err := labrun.Poll(ctx, budget, "the end of job "+j.id, func() (bool, error) { return j.hasEnded(), nil })
	if err == nil && !j.cmd.ProcessState.Success() {
		return fmt.Errorf("job %s has failed: %s", j.id, j.cmd.ProcessState)
	}
	return err
}

// end kills what is left of the job, and runs its epilogs.
func (j *job) end() error {
	all, err := labrun.Using(j.user.site)
	for _, p := range all { // the launcher has its own process group
		if session, _ := unix.Getsid(p.PID); session == j.cmd.Process.Pid {
			err = errors.Join(err, labrun.Kill(p.PID))
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err = errors.Join(err, j.user.hook(ctx, "job", "end", "--job", j.id))
	return errors.Join(err, labrun.Poll(ctx, time.Minute, "job "+j.id+" to be gone", func() (bool, error) {
		return j.hasEnded(), nil
	}))
}
