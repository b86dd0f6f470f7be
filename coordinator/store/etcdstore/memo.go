package etcdstore

import (
	"bytes"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// maxMemos bounds the records in a memo, which does not learn of deleted keys.
const maxMemos = 1 << 14

// memo remembers what records were decoded to. Heartbeats read the same records again and again.
//
// Concurrency: safe for use by several goroutines.
type memo[T any] struct {
	mu    sync.Mutex
	byKey map[string]decoded[T] // guarded by mu
}

type decoded[T any] struct {
	from []byte
	to   T
}

// decode returns what f returns for kv. Callers share the result, and must not change it.
func (m *memo[T]) decode(kv *mvccpb.KeyValue, f func(*mvccpb.KeyValue) (T, error)) (T, error) {
	m.mu.Lock()
	known, ok := m.byKey[string(kv.Key)]
	m.mu.Unlock()
	if ok && bytes.Equal(known.from, kv.Value) {
		return known.to, nil
	}
	to, err := f(kv)
	if err != nil {
		return to, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byKey == nil || len(m.byKey) >= maxMemos {
		m.byKey = map[string]decoded[T]{}
	}
	m.byKey[string(kv.Key)] = decoded[T]{kv.Value, to}
	return to, nil
}
