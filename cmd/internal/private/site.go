package private

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/private/ledger"
	"fermata/cmd/internal/rootless"
	"fermata/imageio/repository"
	"fermata/protocol/identity"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	jobsDir       = "jobs"
	ledgerDir     = "ledger"
	repositoryDir = "repository"
	attemptPrefix = "attempt-"
)

// Config describes an attempt.
type Config struct {
	Home     rootless.Home // that exists
	Job      string        // its ID
	Key      string
	Origin   string // the batch system that has chosen the ID; empty: unknown
	Restarts int
	Name     string // of the directory in which an earlier attempt has been; empty: unknown
	// Suspended reports whether the batch system has suspended the job with an ID. It may be nil.
	Suspended func(ctx context.Context, id string) bool

	Shares    []allocation.Share // one for each node, without what the daemons need; see ForGuests
	Interface string             // over which the nodes reach each other; empty: that of their names
	NeedsKVM  bool

	Getenv func(string) string
	Notice func(format string, args ...any)
}

// dir returns the directory of the job's key. Two batch systems may share a Home, and use the same IDs.
func (c Config) dir() (string, error) {
	jobs, err := c.Home.Sub(jobsDir)
	if err != nil || c.Origin == "" || c.Name != "" {
		return filepath.Join(jobs, filepath.Base(cmp.Or(c.Name, c.Key))), err
	}
	qualified := filepath.Join(jobs, c.Key+"@"+c.Origin)
	if _, err := os.Stat(qualified); err == nil || c.Key == c.Job {
		return qualified, nil
	} else if !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	return filepath.Join(jobs, c.Key), nil
}

func (c Config) claim() ledger.Claim {
	suffix := strings.TrimSuffix("@"+c.Origin, "@")
	suspended := func(ctx context.Context, job string) bool {
		id, ours := strings.CutSuffix(job, suffix)
		return ours && c.Suspended != nil && c.Suspended(ctx, id)
	}
	return ledger.Claim{Job: c.Job + suffix, Restarts: c.Restarts, Suspended: suspended, Notice: c.Notice}
}

// Site is the installation of one attempt, as the process that leads it sees it.
type Site struct {
	*Node // this one

	dir         string
	ledger      *ledger.Ledger
	repo        *repository.Repository
	coordinator *coordination
	before      ledger.Record // as earlier attempts have left it

	stopWatching context.CancelFunc
	watching     sync.WaitGroup
}

// Open takes the job from earlier attempts, and returns when its coordinator leads.
func Open(ctx context.Context, cfg Config) (_ *Site, err error) {
	s := &Site{}
	if s.dir, err = cfg.dir(); err != nil {
		return nil, err
	}
	if s.ledger, err = ledger.Take(ctx, filepath.Join(s.dir, ledgerDir), cfg.claim(), ledger.Usual); err != nil {
		return nil, err
	}
	s.watch(ctx)
	if err := s.open(ctx, cfg); err != nil {
		_ = errors.Join(s.Stop(ctx, false), s.Leave(ctx)) // they would only report the same trouble
		return nil, err
	}
	return s, nil
}

func (s *Site) watch(ctx context.Context) {
	ctx, s.stopWatching = context.WithCancel(context.WithoutCancel(ctx))
	s.watching.Go(func() { s.ledger.Watch(ctx) })
}

// Revive runs the coordinator of a leading process that has been killed on this node, with the etcd that it has left.
// The Site has no Node.
//
// On error: the class is denied if the attempt has ended, and busy if that process is still there.
func (n *Node) Revive(ctx context.Context) (_ *Site, err error) {
	s := &Site{dir: filepath.Dir(n.ticket.dir)}
	token := strings.TrimPrefix(filepath.Base(n.ticket.dir), attemptPrefix)
	if s.ledger, err = ledger.Continue(ctx, filepath.Join(s.dir, ledgerDir), token, ledger.Usual); err != nil {
		return nil, err
	}
	if s.coordinator, err = coordinate(ctx, n, s.ledger, ledger.Record{}); err != nil { // etcd has the cluster
		return nil, err
	}
	s.watch(ctx)
	return s, nil
}

func (s *Site) open(ctx context.Context, cfg Config) error {
	record, err := s.ledger.Record(ctx)
	if err == nil {
		err = s.inherit(ctx, record)
	}
	if err != nil {
		return err
	}
	t := ticket{
		Name: strings.ToLower(rand.Text()[:12]), Job: cfg.Job, Shares: cfg.Shares, Interface: cfg.Interface,
		NeedsKVM: cfg.NeedsKVM, Leader: nodeName(cfg.Getenv), Places: rootless.PlacesOf(cfg.Getenv),
		Cache: cfg.Home.Cache(), dir: s.Ticket(),
	}
	at, err := leaderAddress(ctx, len(cfg.Shares), cfg.Interface)
	if err != nil {
		return err
	}
	port, err := rootless.Reserve(at)
	if err != nil {
		return err
	}
	defer func() { _ = port.Close() }() // the coordinator listens by then
	t.Coordinator, s.before = port.AddrPort, record
	if err = t.write(); err == nil {
		s.Node, err = t.enter(ctx, cfg.Getenv)
	}
	if err == nil {
		s.coordinator, err = coordinate(ctx, s.Node, s.ledger, record)
	}
	return err
}

// inherit makes the directory of the key that of this attempt.
func (s *Site) inherit(ctx context.Context, record ledger.Record) error {
	if err := s.removeOthers(ctx); err != nil {
		return err
	}
	cfg := repository.Config{Dir: filepath.Join(s.dir, repositoryDir)}
	repo, err := repository.Create(ctx, cfg)
	if errors.Is(err, repository.ErrExists) {
		if _, err = repository.RebuildRecord(ctx, cfg); err == nil { // a purge takes that file first
			repo, err = repository.Open(ctx, cfg)
		}
	}
	if err != nil {
		return err
	}
	if err := abortRounds(ctx, repo, record); err != nil {
		return err
	}
	s.repo = repo
	return identity.CreateCA(s.Ticket(), 0)
}

// removeOthers removes the directories of earlier attempts.
func (s *Site) removeOthers(ctx context.Context) error {
	entries, err := os.ReadDir(s.dir)
	if err == nil {
		err = s.ledger.Check(ctx) // so none of them is a successor's
	}
	for _, e := range entries {
		if err == nil && strings.HasPrefix(e.Name(), attemptPrefix) {
			err = os.RemoveAll(filepath.Join(s.dir, e.Name()))
		}
	}
	return err
}

// abortRounds decides the rounds that an earlier attempt may still be driving.
func abortRounds(ctx context.Context, repo *repository.Repository, r ledger.Record) error {
	for epoch := r.Epoch; epoch > r.Since; epoch-- {
		err := repo.Abort(ctx, r.Name, epoch, "a later attempt has taken the job")
		if errors.Is(err, repository.ErrOutcomeDecided) { // rounds follow each other, so the earlier ones have ended
			break
		} else if err != nil {
			return fmt.Errorf("abort the checkpoint of an earlier attempt: %w", err)
		}
	}
	return nil
}

// Dir returns the directory with the job's checkpoints.
func (s *Site) Dir() string { return s.dir }

// Ticket returns the directory that Join needs.
func (s *Site) Ticket() string { return filepath.Join(s.dir, attemptPrefix+s.ledger.Token()) }

// ErrDeposed says that another attempt has the job.
var ErrDeposed = ledger.ErrDeposed

// Confirm returns nil if this attempt may write to the user's directories, and otherwise ErrDeposed. It is cheap, but
// waits for as long as the file system does not tell.
func (s *Site) Confirm(ctx context.Context) error {
	return wait.Until(ctx, time.Second, func() (bool, error) {
		if err := s.ledger.Confirm(ctx); err == nil || errors.Is(err, ErrDeposed) {
			return true, err
		}
		return false, nil
	})
}

// HasSaved reports whether this attempt is known to have taken a checkpoint.
func (s *Site) HasSaved(ctx context.Context) bool {
	r, err := s.ledger.Record(ctx)
	return err == nil && !r.Saved.IsZero() && !r.Saved.Equal(s.before.Saved)
}

// Given returns what an earlier attempt has passed to NoteGiven, and whether that is known to have a checkpoint.
func (s *Site) Given() (given map[string]string, saved bool) {
	return s.before.Given, !s.before.Saved.IsZero() && !s.before.Job.Void
}

// NoteGiven keeps a description of the job's command with its checkpoints.
func (s *Site) NoteGiven(ctx context.Context, given map[string]string) error {
	return s.ledger.Update(ctx, func(r *ledger.Record) { r.Given = given })
}

// closeBudget bounds each step at the end of an attempt, apart from the removal of its files.
const closeBudget = 10 * time.Second

// Stop ends the coordinator. With discard, no later attempt uses the checkpoints. Its only error is ErrDeposed.
func (s *Site) Stop(ctx context.Context, discard bool) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeBudget)
	defer cancel()
	if s.coordinator != nil {
		s.coordinator.end()
	}
	if s.Node != nil {
		_ = s.Node.Close(ctx) // the next job tries again
	}
	s.stopWatching()
	s.watching.Wait()
	// If that cannot be noted, as over a quota, the removal makes room.
	_ = s.ledger.Update(ctx, func(r *ledger.Record) { r.Job.Void = r.Job.Void || discard })
	_ = s.ledger.Check(ctx)
	return context.Cause(s.ledger.Deposed())
}

// Leave follows Stop. It leaves the job to the next attempt, or removes its directory if none could use that.
func (s *Site) Leave(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	brief, cancel := context.WithTimeout(ctx, closeBudget)
	defer cancel()
	switch {
	case s.ledger.Deposed().Err() != nil:
		return nil
	case s.isSpent(brief):
		return s.remove(ctx)
	}
	return errors.Join(os.RemoveAll(s.Ticket()), s.ledger.Release(brief))
}

// isSpent reports whether it is certain that the job has no checkpoint to continue from, and has lost none.
func (s *Site) isSpent(ctx context.Context) bool {
	r, err := s.ledger.Record(ctx)
	if err != nil || s.repo == nil || r.Job.Void {
		return err == nil && r.Job.Void
	}
	clusters, err := s.repo.Clusters(ctx)
	for _, name := range clusters {
		if all, err := s.repo.Checkpoints(ctx, name); err != nil || len(all) > 0 {
			return false
		}
	}
	return err == nil && r.Saved.IsZero()
}

func (s *Site) remove(ctx context.Context) error {
	err := os.Rename(filepath.Join(s.dir, repositoryDir), filepath.Join(s.Ticket(), repositoryDir))
	if err == nil {
		err = os.RemoveAll(s.Ticket())
	}
	if err == nil {
		return s.ledger.Remove(ctx)
	}
	return errors.Join(fmt.Errorf("remove %s: %w", text.Shown(s.dir), err), s.ledger.Release(ctx))
}
