package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/coordinator/store"
	"fermata/experiments/deb"
	"fermata/experiments/internal/jobuser"
	"fermata/experiments/labrun"
)

const (
	key    = "solver"
	budget = 10 * time.Minute // of each wait; emulated guests are slow on a busy machine
)

var (
	nodes   = []string{"n1", "n2"}
	cluster = store.JobCluster(jobuser.ID, key)

	iterationLine = regexp.MustCompile(`MPI-ITER iteration=(\d+) `)
)

// homeScript runs in the user's home, and brings the image and the program there.
const homeScript = `cp -r "$1" image
printf %s "$2" >solve
chmod -R u+x,go= .
chown -R --reference=. .`

// user has the image and the program.
type user struct {
	jobuser.User
	out io.Writer
}

func newUser(ctx context.Context, lab *labrun.Lab, guestDir, image string, out io.Writer) (*user, error) {
	u, err := jobuser.New(ctx, lab, guestDir)
	if err == nil {
		_, err = deb.Output(ctx, u.Home(), "sh", "-ec", homeScript, "sh", image, solve)
	}
	return &user{u, out}, err
}

// command returns a command of fermata.
func (u *user) command(ctx context.Context, args ...string) *exec.Cmd {
	return u.Command(ctx, append([]string{u.Lab.Fermata}, args...)...)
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
	if err := u.Begin(ctx, id, nodes...); err != nil {
		return nil, err
	}
	j := &job{user: u, id: id, ended: make(chan struct{})}
	j.cmd = u.command(ctx, slices.Concat([]string{"job", "run", "--job", id, "--key", key}, u.TwoNodes(), args)...)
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
	all, err := labrun.Using(j.user.Site)
	for _, p := range all { // the launcher has its own process group
		if session, _ := unix.Getsid(p.PID); session == j.cmd.Process.Pid {
			err = errors.Join(err, labrun.Kill(p.PID))
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err = errors.Join(err, j.user.End(ctx, j.id, nodes...))
	return errors.Join(err, labrun.Poll(ctx, time.Minute, "job "+j.id+" to be gone", func() (bool, error) {
		return j.hasEnded(), nil
	}))
}
