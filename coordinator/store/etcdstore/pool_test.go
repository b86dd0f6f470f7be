package etcdstore

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// doubler answers each question with its double, and counts its requests.
type doubler struct {
	mu       sync.Mutex
	requests int
}

func (d *doubler) serve(_ context.Context, questions []int) (answers []int, _ error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.requests++
	for _, q := range questions {
		answers = append(answers, 2*q)
	}
	return answers, nil
}

func TestPool_SharesRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pool[int, int]
		var d doubler
		var callers sync.WaitGroup
		for q := range 2*maxPooled + 1 {
			callers.Go(func() {
				if got, err := p.ask(t.Context(), time.Second, q, d.serve); err != nil || got != 2*q {
					t.Errorf("question %d: %d, %v", q, got, err)
				}
			})
		}
		if callers.Wait(); d.requests != 3 {
			t.Errorf("%d requests, want 3", d.requests)
		}
	})
}

// The answer to a request that has begun could be older than the question.
func TestPool_AsksAgainForALateCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pool[int, int]
		var d doubler
		_, err := p.ask(t.Context(), time.Second, 1, func(ctx context.Context, questions []int) ([]int, error) {
			if _, err := p.ask(ctx, time.Second, 2, d.serve); err != nil {
				return nil, err
			}
			return d.serve(ctx, questions)
		})
		if err != nil || d.requests != 2 {
			t.Errorf("%d requests, %v, want 2", d.requests, err)
		}
	})
}

func TestPool_OutlivesItsFirstCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pool[int, int]
		var d doubler
		var callers sync.WaitGroup
		first, giveUp := context.WithCancel(t.Context())
		callers.Go(func() {
			if _, err := p.ask(first, time.Second, 1, d.serve); !errors.Is(err, context.Canceled) {
				t.Errorf("first caller: %v, want its own error", err)
			}
		})
		synctest.Wait()
		callers.Go(func() {
			if got, err := p.ask(t.Context(), time.Second, 2, d.serve); err != nil || got != 4 {
				t.Errorf("second caller: %d, %v, want 4", got, err)
			}
		})
		synctest.Wait()
		giveUp()
		callers.Wait()
	})
}
