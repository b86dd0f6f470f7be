// Package storage connects a node to the repository. It opens the repository as soon as that is
// available, and defines the objects that make up the image of a guest.
package storage

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/internal/repowatch"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// openRetry is the time between two attempts to open the repository.
	openRetry = 2 * time.Second
	// openPatience bounds how long the agent's start waits for the first attempt.
	openPatience = 2 * time.Second
	// lookEvery is the pause between two looks at an open repository. 1,000 nodes ask its server 100 times a second.
	lookEvery = 10 * time.Second
)

// Config configures a Repository.
type Config struct {
	Node       string // name of the node, for errors
	Repository repository.Config
	// Key returns the repository's key. It is called at each attempt to open the repository.
	// Default: Repository.Key.
	Key func(ctx context.Context) (*seal.Key, error)
	Log hclog.Logger
}

// Repository is a repository that may become available only after the agent has started. Running
// guests do not need it.
//
// Concurrency: safe for use by several goroutines.
type Repository struct {
	cfg      Config       // immutable
	coherent atomic.Bool  // see isCoherent
	packAge  atomic.Int64 // see LimitPackAge

	mu      sync.Mutex
	open    *repository.Repository // nil until the repository is open; guarded by mu
	problem error                  // why the last attempt to open it, or look at it, failed; guarded by mu
}

// New returns a Repository that is not open yet. See Open.
func New(cfg Config) *Repository { return &Repository{cfg: cfg} }

func (r *Repository) opened(open *repository.Repository) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open, r.problem = open, nil
}

// failed records why an attempt to open the repository failed. It reports whether the reason is
// new.
func (r *Repository) failed(err error) (news bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	news = r.problem == nil || r.problem.Error() != err.Error()
	r.problem = err
	return news
}

// MayBeEncrypted returns false only if the repository is open, and is not encrypted.
func (r *Repository) MayBeEncrypted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.open == nil || r.open.KeyID() != ""
}

// Problem returns why the repository cannot be used, or "" if it is open and was there at the last look.
func (r *Repository) Problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.problem != nil:
		return r.problem.Error()
	case r.open == nil:
		return "its file system has not answered yet"
	}
	return ""
}

// Watch keeps Problem up to date until ctx ends, and calls changed after each change. Calls are still tried meanwhile,
// because those for the tiers need no repository.
//
// Preconditions: Open has returned.
func (r *Repository) Watch(ctx context.Context, changed func()) {
	r.mu.Lock()
	open := r.open
	r.mu.Unlock()
	if open == nil { // ctx has ended
		return
	}
	repowatch.Watch(ctx, open.RecordPath(), lookEvery, func(s repowatch.Sight) {
		switch {
		case !s.Changed:
			return
		case s.Problem == "":
			r.opened(open)
			r.cfg.Log.Info("the repository is back", "repository", r.cfg.Repository.Dir)
		default:
			r.failed(errors.New(s.Problem))
			r.cfg.Log.Error("the repository is lost; guests keep running", "problem", s.Problem)
		}
		changed()
	})
}

// Within returns the repository for one call. Its operations end with ctx even if the file system
// hangs. It returns an error if the repository is not open yet.
func (r *Repository) Within(ctx context.Context) (*repository.Repository, error) {
	r.mu.Lock()
	open, problem := r.open, r.problem
	r.mu.Unlock()
	if open != nil {
		return r.aged(open).Within(ctx, 0), nil
	}
	class := fault.ClassOf(problem)
	if class == fault.None || class == fault.Internal {
		class = fault.Unavailable
	}
	return nil, fault.New(class, "node %s cannot use its repository: %s; its guests keep running, and the agent keeps trying", r.cfg.Node, r.Problem())
}

// Open tries to open the repository until it succeeds or ctx ends. It closes tried when the first
// attempt has ended, or after openPatience.
func (r *Repository) Open(ctx context.Context, tried chan<- struct{}) {
	first := sync.OnceFunc(func() { close(tried) })
	defer time.AfterFunc(openPatience, first).Stop()
	_ = wait.Until(ctx, openRetry, func() (bool, error) {
		defer first()
		repo, err := r.attempt(ctx)
		if err == nil {
			r.opened(repo)
			r.cfg.Log.Info("repository is open", "repository", r.cfg.Repository.Dir)
			return true, nil
		}
		if ctx.Err() == nil && r.failed(err) {
			r.cfg.Log.Error("cannot use the repository; guests keep running, but checkpoints and restarts are not possible", "repository", r.cfg.Repository.Dir, "error", err)
		}
		return false, nil
	})
}

// attempt tries once to open the repository. It returns when ctx ends, even if the file system or
// the command that prints the key hangs.
func (r *Repository) attempt(ctx context.Context) (*repository.Repository, error) {
	type outcome struct {
		repo *repository.Repository
		err  error
	}
	answer := make(chan outcome, 1)
	go func() {
		cfg := r.cfg.Repository
		var err error
		if r.cfg.Key != nil {
			cfg.Key, err = r.cfg.Key(ctx)
		}
		var repo *repository.Repository
		if err == nil {
			repo, err = repository.Open(ctx, cfg)
		}
		if err == nil {
			r.coherent.Store(isCoherent(cfg.Dir))
		}
		if errors.Is(err, repository.ErrNotRepository) { // the coordinator has found it, so only this node lacks it
			err = fault.New(fault.Unavailable, "%s", repowatch.Missing(cfg.Dir))
		}
		answer <- outcome{repo, err}
	}()
	select {
	case o := <-answer:
		return o.repo, o.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
