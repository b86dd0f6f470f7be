//go:build failpoints

package failpoint

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
)

// Enabled reports whether points can be armed in this build.
const Enabled = true

// armed holds the armed points of this process; see the package comment.
var armed struct {
	file   sync.Mutex // held while one goroutine replaces the points by those in a file
	mu     sync.Mutex
	points map[Point]*arming // guarded by mu
	seen   map[Point]int     // how often each point was reached; guarded by mu
}

type arming struct {
	action  Action
	reached int           // how often the point was reached while armed; guarded by armed.mu
	gone    chan struct{} // closed when the point is disarmed
}

// Inject carries out the action of p if p is armed. It returns the error of an
// error action, or the cause of ctx if that ends a delay or a hang.
func Inject(ctx context.Context, p Point) error {
	if err := rearm(); err != nil {
		return err
	}
	armed.mu.Lock()
	if armed.seen == nil {
		armed.seen = make(map[Point]int)
	}
	armed.seen[p]++
	a := armed.points[p]
	act := false
	if a != nil {
		a.reached++
		act = a.action.on == 0 || a.action.on == a.reached
	}
	armed.mu.Unlock()
	if !act {
		return nil
	}
	return a.do(ctx, p)
}

func (a *arming) do(ctx context.Context, p Point) error {
	switch a.action.kind {
	case kindError:
		if a.action.text != "" {
			return fmt.Errorf("failpoint %s: %s", p, a.action.text)
		}
		return fmt.Errorf("failpoint %s", p)
	case kindDelay:
		timer := time.NewTimer(a.action.delay)
		defer timer.Stop()
		return a.wait(ctx, p, timer.C)
	case kindHang:
		return a.wait(ctx, p, nil)
	case kindHold:
		return hold(ctx, a.action.text)
	case kindKill:
		return signal(p, syscall.SIGKILL)
	case kindTerm:
		return signal(p, syscall.SIGTERM)
	case kindStop:
		return signal(p, syscall.SIGSTOP)
	default:
		return fmt.Errorf("failpoint %s: action %d", p, a.action.kind)
	}
}

func (a *arming) wait(ctx context.Context, p Point, end <-chan time.Time) error {
	select {
	case <-ctx.Done():
		return fmt.Errorf("failpoint %s: %w", p, context.Cause(ctx))
	case <-end:
		return nil
	case <-a.gone:
		return nil
	}
}

// hold creates a file and waits until it is gone.
func hold(ctx context.Context, path string) error {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return err
	}
	return wait.Until(ctx, 5*time.Millisecond, func() (bool, error) {
		_, err := os.Stat(path)
		return err != nil, nil
	})
}

// signal sends sig to the calling thread, which receives it before tgkill(2)
// returns. Another thread might receive a signal to the process, a moment later, and
// this thread would execute code after the point. A stopped process resumes here.
func signal(p Point, sig syscall.Signal) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Tgkill(os.Getpid(), unix.Gettid(), sig); err != nil {
		return fmt.Errorf("failpoint %s: %w", p, err)
	}
	return nil
}

// rearm replaces the armed points by those in the file for this process, if it
// exists; see DirEnv.
func rearm() error {
	dir := os.Getenv(DirEnv)
	if dir == "" {
		return nil
	}
	armed.file.Lock()
	defer armed.file.Unlock()
	path := filepath.Join(dir, strconv.Itoa(os.Getpid()))
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	armed.mu.Lock()
	for _, a := range armed.points {
		close(a.gone)
	}
	clear(armed.points)
	armed.mu.Unlock()
	return ArmFile(path)
}

// Reached returns how often a point was reached in this process, armed or not.
func Reached(p Point) int {
	armed.mu.Lock()
	defer armed.mu.Unlock()
	return armed.seen[p]
}

// Arm arms a point with an action until disarm is called. disarm also releases
// callers that wait at the point.
func Arm(p Point, action string) (disarm func(), err error) {
	plan, err := ParsePlan(string(p) + "=" + action)
	if err != nil {
		return nil, err
	}
	if err := arm(plan); err != nil {
		return nil, err
	}
	return sync.OnceFunc(func() { disarmPoint(p) }), nil
}

// ArmAll arms the points in spec, which has the form of FERMATA_FAILPOINTS, until the
// process ends.
func ArmAll(spec string) error {
	plan, err := ParsePlan(spec)
	if err != nil {
		return err
	}
	return arm(plan)
}

// ArmFile removes the file at path and arms the points in it until the process
// ends. It does nothing if there is no file.
func ArmFile(path string) error {
	spec, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("failpoints: %w", err)
	}
	if err := os.Remove(path); err != nil {
		return fmt.Errorf("failpoints: %w", err)
	}
	return ArmAll(strings.TrimSpace(string(spec)))
}

func arm(plan Plan) error {
	armed.mu.Lock()
	defer armed.mu.Unlock()
	for p := range plan {
		if armed.points[p] != nil {
			return fmt.Errorf("failpoint %s: armed already", p)
		}
	}
	if armed.points == nil {
		armed.points = make(map[Point]*arming)
	}
	for p, a := range plan {
		armed.points[p] = &arming{action: a, gone: make(chan struct{})}
	}
	return nil
}

func disarmPoint(p Point) {
	armed.mu.Lock()
	defer armed.mu.Unlock()
	if a := armed.points[p]; a != nil { // else a file has replaced it
		close(a.gone)
		delete(armed.points, p)
	}
}
