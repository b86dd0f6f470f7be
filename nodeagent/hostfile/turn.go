package hostfile

import (
	"context"
	"fmt"
	"sync"

	"golang.org/x/sync/semaphore"

	"fermata/protocol/api"
)

// readsPerUser bounds the files that are read whole for one user at a time. Each takes pieceBytes of memory.
const readsPerUser = 4

// turns decides who may read a file whole. Callers that want the same file take turns, so that the later ones
// find the result. Other files are read side by side, and no user waits for the files of another.
//
// The zero value is ready for use by several goroutines.
type turns struct {
	mu     sync.Mutex
	queues map[queueKey]*queue // guarded by mu; only those in use
}

// queueKey names the queue for a user, a file, or both.
type queueKey struct{ user, file string }

type queue struct {
	*semaphore.Weighted
	members int // who hold it or wait; guarded by turns.mu
}

// take waits until the user of ctx may read the file with this identity.
func (t *turns) take(ctx context.Context, file string) (done func(), err error) {
	user := "agent"
	if u, _ := ctx.Value(userKey{}).(*api.User); u != nil {
		user = fmt.Sprint(u.Uid)
	}
	// In this order, many guests with one image take only one of their user's places, and whoever holds a
	// file is reading it.
	var leaves []func()
	done = func() {
		for _, leave := range leaves {
			leave()
		}
	}
	for _, key := range []queueKey{{user, file}, {user, ""}, {"", file}} {
		leave, err := t.join(ctx, key)
		if err != nil {
			done()
			return nil, context.Cause(ctx)
		}
		leaves = append(leaves, leave)
	}
	return done, nil
}

func (t *turns) join(ctx context.Context, key queueKey) (leave func(), err error) {
	q := t.count(key, 1)
	if err := q.Acquire(ctx, 1); err != nil {
		t.count(key, -1)
		return nil, err
	}
	return func() {
		q.Release(1)
		t.count(key, -1)
	}, nil
}

// count changes the number of members of a queue, which exists as long as it has any.
func (t *turns) count(key queueKey, change int) *queue {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queues == nil {
		t.queues = map[queueKey]*queue{}
	}
	q := t.queues[key]
	if q == nil {
		width := int64(1)
		if key.file == "" {
			width = readsPerUser
		}
		q = &queue{Weighted: semaphore.NewWeighted(width)}
		t.queues[key] = q
	}
	if q.members += change; q.members == 0 {
		delete(t.queues, key)
	}
	return q
}
