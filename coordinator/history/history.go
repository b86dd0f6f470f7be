// Package history records what happens during one term: operations, with who asked for them and how
// they ended, and events such as the loss of a node. It keeps the entries in the store, and runs the
// site's commands for them.
//
// No work waits for the history. Entries are stored in the background, so a leader that dies may take
// its last few with it.
package history

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/text"
)

const (
	// maxQueued bounds the entries that wait for the store. Further ones are only logged.
	maxQueued = 4096
	// maxText bounds the text of an entry, in bytes.
	maxText = 1500
	// maxBatch is the number of entries in one reply.
	maxBatch = 256
)

// Config holds what a History needs. Only Hooks and Observer are optional.
type Config struct {
	Term   *term.Term
	Store  store.Store
	Hooks  []Hook
	Logger hclog.Logger

	Observer Observer
}

// History is the history as one leader continues it.
//
// Concurrency: safe for use by several goroutines.
type History struct {
	cfg   Config                 // immutable
	queue chan *api.HistoryEntry // entries to store, in the order of their numbers
	hooks []hook                 // immutable

	mu       sync.Mutex
	queued   uint64            // number of the newest entry in queue; guarded by mu
	stored   uint64            // number of the newest entry that has left it; guarded by mu
	progress chan struct{}     // closed and replaced when stored grows; guarded by mu
	running  []*running        // oldest first; guarded by mu
	damages  map[string]bool   // texts of those that were recorded; guarded by mu
	failures map[string]string // latest error of automatic work, by kind and cluster; guarded by mu
}

// Open continues the history in the store until the term ends.
func Open(ctx context.Context, cfg Config) (*History, error) {
	if cfg.Observer == nil {
		cfg.Observer = nobody{}
	}
	h := &History{
		cfg: cfg, queue: make(chan *api.HistoryEntry, maxQueued), progress: make(chan struct{}),
		damages: map[string]bool{}, failures: map[string]string{},
	}
	err := cfg.Term.Surely(ctx, func(ctx context.Context) error {
		newest, err := cfg.Store.Entries(ctx, 0, 1)
		if len(newest) > 0 {
			h.queued, h.stored = newest[0].GetNumber(), newest[0].GetNumber()
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the history: %w", err)
	}
	cfg.Term.Go(h.write)
	for _, given := range cfg.Hooks {
		k := hook{Hook: given, queue: make(chan *api.HistoryEntry, maxHookQueue)}
		h.hooks = append(h.hooks, k)
		cfg.Term.Go(func() { k.run(cfg.Term.Context(), cfg.Logger) })
	}
	return h, nil
}

// Record gives e its number and time, and adds it to the history. It takes ownership of e, and does
// not block. It records the same damage only once.
func (h *History) Record(e *api.HistoryEntry) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if e.GetKind() == Damage {
		if h.damages[e.GetText()] {
			return
		}
		h.damages[e.GetText()] = true
	}
	h.record(e)
}

// record is Record for a caller that holds mu.
func (h *History) record(e *api.HistoryEntry) {
	e.Number, e.UnixNs, e.Text = h.queued+1, time.Now().UnixNano(), clip(e.GetText())
	h.cfg.Observer.Recorded(e)
	select {
	case h.queue <- e:
		h.queued++
	default:
		h.cfg.Logger.Error("the store does not keep up with the history; an entry is lost", "kind", e.GetKind(), "cluster", e.GetCluster(), "text", e.GetText())
	}
	for _, k := range h.hooks {
		k.offer(e, h.cfg.Logger)
	}
}

func clip(s string) string { return text.Clip(text.Shown(s), maxText) }

// write stores entries until the term ends.
func (h *History) write() {
	t := h.cfg.Term
	for {
		select {
		case <-t.Context().Done():
			return
		case e := <-h.queue:
			op := e.GetOperation()
			routine := op.GetBy() == Automatic && (op.GetKind() == Checkpoint || op.GetKind() == Retention || op.GetKind() == DrainCheckpoint)
			err := t.Surely(t.Context(), func(ctx context.Context) error { return h.cfg.Store.PutEntry(ctx, t.Fence(), e, routine) })
			if err != nil {
				h.cfg.Logger.Warn("an entry of the history is lost", "kind", e.GetKind(), "cluster", e.GetCluster(), "text", e.GetText(), "error", err)
			}
			h.mu.Lock()
			close(h.progress)
			h.stored, h.progress = e.GetNumber(), make(chan struct{})
			h.mu.Unlock()
		}
	}
}

// Flush waits until the store has all entries that have been recorded so far.
func (h *History) Flush(ctx context.Context) error {
	h.mu.Lock()
	queued := h.queued
	h.mu.Unlock()
	_, err := h.await(ctx, queued)
	return err
}

// await waits until the entry with a number has been stored. It returns the number of the newest one.
func (h *History) await(ctx context.Context, number uint64) (stored uint64, err error) {
	for {
		h.mu.Lock()
		stored, progress := h.stored, h.progress
		h.mu.Unlock()
		if stored >= number {
			return stored, nil
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return stored, context.Cause(ctx)
		case <-h.cfg.Term.Context().Done():
			return stored, term.ErrDeposed
		}
	}
}

// Entries returns all entries so far that match, oldest first.
func (h *History) Entries(ctx context.Context, match func(*api.HistoryEntry) bool) ([]*api.HistoryEntry, error) {
	if err := h.Flush(ctx); err != nil {
		return nil, err
	}
	all, err := h.cfg.Store.Entries(ctx, 0, 0)
	return slices.DeleteFunc(all, func(e *api.HistoryEntry) bool { return !match(e) }), err
}

// Read sends the entries that req asks for. If it follows the history, it returns only with an error.
func (h *History) Read(ctx context.Context, req *api.ReadHistoryRequest, send func(*api.ReadHistoryReply) error) error {
	if err := h.Flush(ctx); err != nil {
		return err
	}
	after, last := req.GetAfter(), int(req.GetLast())
	for next := uint64(0); ; next, last = after+1, 0 {
		stored, err := h.await(ctx, next)
		if err != nil {
			return err
		}
		all, err := h.cfg.Store.Entries(ctx, after, 0)
		if err != nil {
			return err
		}
		all = slices.DeleteFunc(all, func(e *api.HistoryEntry) bool {
			return e.GetNumber() > stored || req.GetCluster() != "" && e.GetCluster() != req.GetCluster()
		})
		for batch := range slices.Chunk(store.NewestEntries(all, last), maxBatch) {
			if err := send(&api.ReadHistoryReply{Entries: batch}); err != nil {
				return err
			}
		}
		if err := send(&api.ReadHistoryReply{Newest: stored}); err != nil || !req.GetFollow() {
			return err
		}
		after = stored
	}
}
